//! A program that misbehaves on request. Its index is a map, which it saves when the index is closed.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, process, thread};

use serde_json::{Value, json};

#[derive(Default)]
struct Map {
    file: PathBuf,
    rows: BTreeMap<String, (String, Value)>,
    /// The number of rows that it has got since it was opened.
    puts: usize,
}

pub(super) fn run(socket: &str) -> ! {
    let mut control = UnixStream::connect(socket).unwrap();
    writeln!(control, r#"{{"protocol":1}}"#).unwrap();
    for _ in BufReader::new(control).lines().map_while(Result::ok) {
        let connection = UnixStream::connect(socket).unwrap();
        thread::spawn(move || serve(&connection));
    }
    process::exit(0)
}

fn serve(mut connection: &UnixStream) {
    let mut map = Map::default();
    for line in BufReader::new(connection).lines().map_while(Result::ok) {
        let request: Value = serde_json::from_str(&line).unwrap();
        let response = match (request["op"].as_str().unwrap(), request["query"].as_str()) {
            ("open", _) => map.open(request["dir"].as_str().unwrap()).to_string(),
            ("stamps", _) => map.stamps(request["cursor"].as_u64().unwrap_or(0)).to_string(),
            ("apply", _) => map.apply(&request).to_string(),
            ("validate", _) => "{}".to_owned(),
            (_, Some("rows")) => {
                let rows: BTreeMap<_, _> = map.rows.iter().map(|(key, (_, value))| (key, value)).collect();
                json!({"result": rows}).to_string()
            }
            (_, Some("puts")) => json!({"result": map.puts}).to_string(),
            (_, Some("crash")) => process::exit(3),
            (_, Some("hang")) => continue,
            (_, Some("garbage")) => "garbage".to_owned(),
            (_, Some("twice")) => "{\"result\":1}\n{\"result\":2}".to_owned(),
            (_, Some("flood")) => " ".repeat(17 << 20),
            _ => json!({"error": "unknown query"}).to_string(),
        };
        connection.write_all(format!("{response}\n").as_bytes()).ok();
    }
    fs::write(&map.file, json!(map.rows).to_string()).ok();
}

impl Map {
    fn open(&mut self, dir: &str) -> Value {
        self.file = PathBuf::from(dir).join("rows.json");
        match fs::read(&self.file).map_or(Ok(BTreeMap::new()), |saved| serde_json::from_slice(&saved)) {
            Ok(rows) => self.rows = rows,
            Err(_) => {
                self.file = PathBuf::new();
                return json!({"error": "the file is corrupt"});
            }
        }
        json!({})
    }

    fn stamps(&self, cursor: u64) -> Value {
        let rows: Vec<_> =
            self.rows.iter().skip(cursor as usize).take(7).map(|(key, (stamp, _))| [key, stamp]).collect();
        json!({"rows": rows, "cursor": (!rows.is_empty()).then_some(cursor + 7)})
    }

    fn apply(&mut self, request: &Value) -> Value {
        let mut rejected = Vec::new();
        for row in request["put"].as_array().unwrap() {
            let (key, stamp) = (row["key"].as_str().unwrap(), row["stamp"].as_str().unwrap());
            match row["value"].as_str() {
                Some("crash") => process::exit(4),
                Some("error") => return json!({"error": "bad row"}),
                Some("reject") => rejected.push(key),
                Some("late") => thread::sleep(super::CALL_TIMEOUT + Duration::from_millis(500)),
                Some("slow") => thread::sleep(Duration::from_millis(20)),
                _ => {}
            }
            self.rows.insert(key.to_owned(), (stamp.to_owned(), row["value"].clone()));
            self.puts += 1;
        }
        let removed = request["remove"].as_array().unwrap().iter().filter_map(Value::as_str);
        removed.chain(rejected.iter().copied()).for_each(|key| _ = self.rows.remove(key));
        json!({"rejected": rejected})
    }
}
