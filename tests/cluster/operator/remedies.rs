//! Each command, flag, route, variable and field that a message of the product names must exist.
//!
//! The messages are the string literals of the sources, without tests. They are checked against the real grammar of both programs and
//! the real table of routes.

use std::collections::BTreeSet;
use std::path::Path;

use ruvector_cluster::unstable::api::ROUTES;
use ruvector_cluster::unstable::config::{ENV_PREFIX, OPTIONS};

use crate::support::process::program;

/// Which program prints the messages of a folder. A flag outside of a command has to be one of that program.
#[derive(Clone, Copy)]
enum Printer {
    Server,
    DataNode,
    /// The commands for imports, exports and backups.
    FileCommands,
    Sidecar,
    Any,
}

const FOLDERS: [(&str, Printer); 12] = [
    ("src", Printer::Any),
    ("raft/src", Printer::Server),
    ("storage/src", Printer::Server),
    ("crates/data-node/src", Printer::DataNode),
    ("crates/protocol/src", Printer::DataNode),
    ("crates/process/src", Printer::Any),
    ("crates/security/src", Printer::Any),
    ("clients/python/src", Printer::Any),
    ("crates/vector-node/src", Printer::DataNode),
    ("crates/backup/src", Printer::FileCommands),
    ("crates/server/src", Printer::DataNode),
    ("crates/sidecar/src", Printer::Sidecar),
];

/// Flags and names of other software, and the route that a sidecar offers to its attached server.
const FOREIGN: [&str; 5] =
    ["--ulimit", "client_max_body_size", "close_notify", "search_kwargs", "POST /v1/sync"];

/// The commands, flags, routes and identifiers that exist.
struct Known {
    grammar: clap::Command,
    data_node_help: String,
    file_commands_help: String,
    sidecar_help: String,
    /// The words of all code, and the literals that are one word.
    names: BTreeSet<String>,
}

/// Splits a source into its string literals and the code around them. Comments and Python's docstrings are dropped.
fn split(source: &str, comment: &str) -> (Vec<String>, String) {
    let mut rest = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let (mut literals, mut code) = (Vec::new(), String::new());
    while let Some(next) = rest.chars().next() {
        let skipped = [
            (comment, "\n"),
            ("\"\"\"", "\"\"\""),
            ("r#\"", "\"#"),
            ("r\"", "\""),
            ("'\"", "'"),
            ("'\\\"", "'"),
        ];
        let is_in_word = code.ends_with(char::is_alphanumeric) && next == 'r';
        if let Some((start, end)) = skipped.iter().find(|(start, _)| !is_in_word && rest.starts_with(start)) {
            rest = rest[start.len()..].split_once(end).map_or("", |(_, after)| after);
            code.push(' ');
        } else if next == '"' {
            let (mut literal, mut chars) = (String::new(), rest[1..].chars());
            while let Some(next) = chars.next().filter(|next| *next != '"') {
                match (next == '\\').then(|| chars.next()).flatten() {
                    Some('\n') => chars = chars.as_str().trim_start().chars(),
                    Some('n') => literal.push('\n'),
                    escaped => literal.push(escaped.unwrap_or(next)),
                }
            }
            literals.push(literal);
            code.push(' ');
            rest = chars.as_str();
        } else {
            code.push(next);
            rest = &rest[next.len_utf8()..];
        }
    }
    (literals, code)
}

fn sources(path: &Path) -> Vec<(String, Vec<String>, String)> {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if name.ends_with("tests") || ["bin", "testing"].contains(&name) {
        return Vec::new();
    }
    let comment = match path.extension().and_then(|extension| extension.to_str()) {
        _ if path.is_dir() => {
            return path.read_dir().unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect();
        }
        Some("rs") => "//",
        Some("py") => "# ",
        _ => return Vec::new(),
    };
    let (literals, code) = split(&std::fs::read_to_string(path).unwrap(), comment);
    vec![(path.display().to_string(), literals, code)]
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c))
}

fn flags(text: &str) -> impl Iterator<Item = &str> {
    words(text)
        .filter(|word| word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_lowercase)))
}

fn takes(command: &clap::Command, flag: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_long() == flag.strip_prefix("--"))
}

fn is_anywhere(command: &clap::Command, holds: &dyn Fn(&clap::Command) -> bool) -> bool {
    holds(command) || command.get_subcommands().any(|command| is_anywhere(command, holds))
}

impl Known {
    fn new(names: BTreeSet<String>) -> Self {
        let mut grammar = ruvector_cluster::unstable::cli::command();
        grammar.build();
        let help = |name: &str, command: Option<&str>| {
            let output = std::process::Command::new(program(name)).args(command).arg("--help").output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        let file_commands_help = ["import", "export", "backup", "restore"]
            .map(|command| help("vector-node", Some(command)))
            .concat();
        let sidecar_help = ["store", "check", "attach", "proxy"]
            .map(|command| help("ruvector-sidecar", Some(command)))
            .concat();
        Self { grammar, data_node_help: help("vector-node", None), file_commands_help, sidecar_help, names }
    }

    /// Returns the things that `message` names but that don't exist.
    fn missing(&self, message: &str, printer: Printer) -> Vec<String> {
        let (mut missing, mut prose) = (Vec::new(), String::new());
        for (index, part) in message.split('`').enumerate() {
            // Health names this command, which is the same in both programs.
            if let Some(arguments) = ["vector-node restore ", "ruvector-sidecar restore "]
                .iter()
                .find_map(|start| part.strip_prefix(start))
            {
                missing.extend(self.missing(arguments, Printer::FileCommands));
                continue;
            }
            for line in part.lines() {
                let (before, command) = self.find_command(line, index % 2 == 1);
                missing.extend(self.missing_in_command(command));
                prose = prose + before + " ";
            }
        }
        let is_flag = |flag: &&str| {
            let of_data_node = || flags(&self.data_node_help).any(|known| known == *flag);
            let of_sidecar = || flags(&self.sidecar_help).any(|known| known == *flag);
            match printer {
                Printer::Server => takes(self.grammar.find_subcommand("server").unwrap(), flag),
                Printer::DataNode => of_data_node(),
                Printer::FileCommands => flags(&self.file_commands_help).any(|known| known == *flag),
                Printer::Sidecar => of_sidecar(),
                Printer::Any => {
                    of_data_node()
                        || of_sidecar()
                        || is_anywhere(&self.grammar, &|command| takes(command, flag))
                }
            }
        };
        missing.extend(flags(&prose).filter(|flag| !is_flag(flag)).map(str::to_owned));
        // Braces hold expressions.
        let names = message.split('}').flat_map(|part| words(part.split('{').next().unwrap()));
        missing.extend(names.filter(|word| self.is_unknown_name(word)).map(str::to_owned));
        missing.extend(missing_routes(message));
        missing.retain(|name| !FOREIGN.contains(&name.as_str()));
        missing
    }

    /// Splits a line into prose and the arguments of `ruvector-cluster`. Without that name, a command is either quoted or has a flag.
    fn find_command<'a>(&self, line: &'a str, is_quoted: bool) -> (&'a str, &'a str) {
        if let Some(found) = line.split_once("ruvector-cluster ").filter(|(_, rest)| !rest.starts_with('{')) {
            return found;
        }
        let mut words = line.split(' ');
        let group = words.next().and_then(|first| self.grammar.find_subcommand(first));
        let has_verb = |group: &clap::Command| {
            words.next().is_some_and(|verb| verb.starts_with("--") || group.find_subcommand(verb).is_some())
        };
        if group.is_some() && (is_quoted || group.is_some_and(has_verb)) { ("", line) } else { (line, "") }
    }

    fn missing_in_command(&self, line: &str) -> Vec<String> {
        let mut command = &self.grammar;
        for verb in line.split(' ').map(|word| word.split([',', '.', ';', '{']).next().unwrap()) {
            let is_word = !verb.is_empty() && verb.starts_with(char::is_lowercase);
            match command.find_subcommand(verb) {
                Some(next) => command = next,
                None if is_word && command.has_subcommands() => {
                    return vec![format!("{} {verb}", command.get_name())];
                }
                None => break,
            }
        }
        flags(line)
            .filter(|flag| !takes(command, flag))
            .map(|flag| format!("{} {flag}", command.get_name()))
            .collect()
    }

    /// Whether it looks like an environment variable, a field or a policy key, but doesn't exist.
    fn is_unknown_name(&self, word: &str) -> bool {
        if let Some(option) = word.strip_prefix(ENV_PREFIX).filter(|option| !option.is_empty()) {
            let is_option = OPTIONS.iter().any(|known| known.key.replace('-', "_").to_uppercase() == option);
            return !is_option && !self.names.contains(word);
        }
        let is_field =
            word.trim_matches('_').contains('_') && word.chars().all(|c| c.is_lowercase() || c == '_');
        is_field && !self.names.contains(word)
    }
}

/// Returns each `METHOD /path` that is not a route of a control node.
fn missing_routes(message: &str) -> Vec<String> {
    let words: Vec<&str> = message.split([' ', '`', '(', ')', ',', ';', '?', '\n']).collect();
    let is_route = |method: &str, path: &str| {
        let parts = || path.trim_end_matches(['.', ':']).split('/');
        ROUTES.iter().any(|route| {
            let wanted = || route.path.split('/');
            (route.method == method && wanted().count() == parts().count())
                && wanted().zip(parts()).all(|(wanted, part)| wanted == part || wanted == "{id}")
        })
    };
    let requests = words.windows(2).filter(|pair| {
        ["GET", "POST", "PUT", "PATCH", "DELETE"].contains(&pair[0]) && pair[1].starts_with('/')
    });
    requests.filter(|pair| !is_route(pair[0], pair[1])).map(|pair| pair.join(" ")).collect()
}

#[test]
fn messages_name_only_what_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let all = FOLDERS.map(|(folder, printer)| (sources(&root.join(folder)), printer));
    let mut names = BTreeSet::new();
    for (_, literals, code) in all.iter().flat_map(|(files, _)| files) {
        let single = literals.iter().filter(|literal| !literal.contains(' '));
        names.extend(
            single
                .chain([code])
                .flat_map(|text| words(text))
                .flat_map(|word| word.split('-'))
                .map(str::to_owned),
        );
    }
    let (known, mut missing, mut count) = (Known::new(names), Vec::new(), 0);
    for (files, printer) in &all {
        for (path, literals, _) in files {
            let printer = match path {
                _ if path.contains("vector-node/src/files") => Printer::FileCommands,
                _ if path.ends_with("/sidecar.py") => Printer::Sidecar,
                _ => *printer,
            };
            for message in literals.iter().filter(|literal| literal.contains(' ')) {
                count += 1;
                missing.extend(
                    known
                        .missing(message, printer)
                        .iter()
                        .map(|name| format!("{path}: {name} in {message:?}")),
                );
            }
        }
    }
    assert!(count > 1_000, "only {count} messages were found");
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn each_kind_of_mistake_is_found() {
    let known = Known::new(["max_migrations".to_owned()].into());
    for (message, printer, missing) in [
        ("run `ruvector-cluster nodes evict d1`", Printer::Any, "nodes evict"),
        ("see `members promote`", Printer::Any, "members promote"),
        ("nodes remove --wait", Printer::Any, "remove --wait"),
        ("start it with --seeds", Printer::DataNode, "--seeds"),
        ("correct --url or --listen", Printer::FileCommands, "--listen"),
        ("correct --coordinators", Printer::Server, "--coordinators"),
        ("run `vector-node restore DIR --lost`", Printer::Any, "--lost"),
        ("use --force", Printer::Any, "--force"),
        ("end it (DELETE /v1/nodes/{node}/draining)", Printer::Any, "DELETE /v1/nodes/{node}/draining"),
        ("set RUVECTOR_CLUSTER_SHARDS", Printer::Any, "RUVECTOR_CLUSTER_SHARDS"),
        ("raise max_migrations, or max_moves_at_once", Printer::Any, "max_moves_at_once"),
    ] {
        let (literals, _) = split(&format!("// \"no\"\nfail('\"', \"{message}\")"), "//");
        assert_eq!(literals, [message]);
        assert_eq!(known.missing(message, printer), [missing]);
    }
}
