use super::*;

/// Returns each point as `line id vector metadata`.
fn read_with(text: &[u8], columns: Columns) -> Result<Vec<String>, String> {
    let describe = |Point { location, id, vector, metadata }| {
        format!(
            "{location} {id} {vector:?} {}",
            metadata.as_deref().map_or("", serde_json::value::RawValue::get)
        )
    };
    let read = || -> anyhow::Result<_> {
        Csv::new(text, columns)?.into_iter().flatten().map(|point| point.map(describe)).collect()
    };
    read().map_err(|error| format!("{error:#}"))
}

fn read(text: &str) -> Result<Vec<String>, String> {
    read_with(text.as_bytes(), Columns::default())
}

#[test]
fn each_programs_dialect_gives_the_same_points() {
    let expected = [r#"line 2 a [1.0, 2.5] {"text":"x, \"y\"\nz"}"#, r#"line 4 b [3.0, 4.0] {"text":"ü"}"#];
    let pandas = ",id,embedding,text\n0,a,\"[1.0, 2.5]\",\"x, \"\"y\"\"\nz\"\n1,b,[3. 4.],ü\n";
    let excel = "\u{feff}ID;Vector;text;\n a;[1, 2.5];\"x, \"\"y\"\"\nz\";\nb;[3, 4];ü;\n;;;\n\n";
    let tabs = "id\t0\t1\ttext\na\t1\t2,5\t\"x, \"\"y\"\"\nz\"\nb\t3\t4\tü";
    for text in [pandas, excel, tabs] {
        for line_end in ["\n", "\r\n", "\r"] {
            assert_eq!(read(&text.replace('\n', line_end)).unwrap(), expected, "{text:?} {line_end:?}");
        }
    }
    assert_eq!(read("sep=;\r\nid;vector\r\n\r\na;1,2\r\n").unwrap(), ["line 4 a [1.0, 2.0] "]);
    assert_eq!(read("\n").unwrap(), [""; 0]);
}

#[test]
fn matrix_without_ids_gets_row_numbers() {
    for text in ["1.0e+00 2.5e+00\n", "1,2.5\n", "1,0;2,5\n"] {
        assert_eq!(read(text).unwrap(), ["line 1 0 [1.0, 2.5] "], "{text}");
    }
    assert_eq!(read("0,1\n1,2.5\n").unwrap(), ["line 2 0 [1.0, 2.5] "]);
    assert_eq!(read(",0,1\nkey,1,2.5\n").unwrap(), ["line 2 key [1.0, 2.5] "]);
    let (vector_column, id_prefix) = (Some("v*".to_owned()), Some("doc-".to_owned()));
    let read =
        read_with(b"v_0,views,v_1\n1,7,2.5\n", Columns { vector_column, id_prefix, ..Columns::default() });
    assert_eq!(read.unwrap(), [r#"line 2 doc-0 [1.0, 2.5] {"views":7}"#]);
}

#[test]
fn components_are_ordered_by_their_numbers() {
    let columns = Columns { vector_column: Some("v*".to_owned()), ..Columns::default() };
    let read = read_with(b"v1,v10,id,v2\n1,10,a,2\n", columns);
    assert_eq!(read.unwrap(), ["line 2 a [1.0, 2.0, 10.0] "]);
}

#[test]
fn header_that_counts_from_one_is_not_taken_for_a_vector() {
    let error = read("1,2\n3,4\n").unwrap_err();
    assert!(error.starts_with("line 1: the row 1, 2 and so on may be a header or a vector"), "{error}");
    let columns = Columns { vector_column: Some("*".to_owned()), ..Columns::default() };
    assert_eq!(read_with(b"1,2\n3,4\n", columns).unwrap(), ["line 2 0 [3.0, 4.0] "]);
    assert_eq!(read("1.0,2\n").unwrap(), ["line 1 0 [1.0, 2.0] "]);
}

#[test]
fn cells_get_their_types() {
    let text = "id,vector,n,zip,hash,yes,none,tags,metadata\n007,[1],1.50,01234,12e3456,TRUE,,\"[\"\"a\"\"]\",\"{\"\"k\"\":1}\"\n";
    let metadata = r#"{"k":1,"n":1.50,"zip":"01234","hash":"12e3456","yes":true,"tags":["a"]}"#;
    assert_eq!(read(text).unwrap(), [format!("line 2 007 [1.0] {metadata}")]);
    let columns = Columns { decimal_comma: true, text_column: vec!["zip".to_owned()], ..Columns::default() };
    let read = read_with(b"id;vector;price;zip\na;[1];1,5;10115\n", columns);
    assert_eq!(read.unwrap(), [r#"line 2 a [1.0] {"price":1.5,"zip":"10115"}"#]);
}

#[test]
fn lists_and_missing_numbers_are_read_as_python_prints_them() {
    let text = "id,vector,list,array,n,note\na,[1],\"['x', \"\"y's\"\"]\",['x' 'y'],nan,['x' or y]\n";
    let metadata = r#"{"list":["x","y's"],"array":["x","y"],"n":null,"note":"['x' or y]"}"#;
    assert_eq!(read(text).unwrap(), [format!("line 2 a [1.0] {metadata}")]);
}

#[test]
fn error_names_the_line_and_the_cause() {
    let cases: &[(&[u8], &str)] = &[
        (b"Report\nid,vector\n", "line 1: there is no `vector` among `Report`"),
        (b"vector,text\n", "line 1: there is no `id` among `vector`, `text`"),
        (b"id,vector,id\n", "line 1: the header has the column `id` twice"),
        (b"id,vector\na,[1,2]\n", "line 2: expected 2 cells, but the row has 3"),
        (b"id,vector,text\na,[1],\"open\nb,[2],x\n", "line 2: a quote is never closed"),
        (b"id,vector,text\n\na,[1],J\xfcrgen\n", "line 3: the text is not UTF-8"),
        (b"id,vector,\na,[1],x\n", "line 2: column 3 has a value, but no name"),
        (b"id;vector;n\na;[1];1,5\n", "line 2: column `n`: `1,5` may be a number or text"),
        (b"id,vector,metadata\na,[1],{'a': 1}\n", "line 2: column `metadata`: expected a JSON object"),
        (b"id,0,1\na,1,\n", "line 2: vector[1] must be a number, but is empty"),
        (b"id,0,1\na,1,nan\n", "line 2: vector[1] is NaN"),
    ];
    for (text, start) in cases {
        let error = read_with(text, Columns::default()).unwrap_err();
        assert!(error.starts_with(start), "{start}: {error}");
    }
}
