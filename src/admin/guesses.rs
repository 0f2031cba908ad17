//! Rewrites the command line that a user of `kubectl` or `etcdctl` would guess into an admin command of the grammar.
//!
//! Only the words that name the command change, and never one that the grammar knows in its position. So a guess has the
//! options, checks and confirmation of the command that it stands for.

use std::ffi::OsString;

use clap::{Args, Command};

use super::target::Target;

/// The verbs that only read.
const READING: &[&str] = &["list", "ls", "show", "get", "describe", "status"];
/// Each row has verbs that mean the same, and the subcommands that they may stand for. `revoke` stands for no other verb, since
/// `nodes revoke` would mean a node's key. Nothing stands for `discard` or `cancel`.
const SYNONYMS: [(&[&str], &[&str]); 3] = [
    (&["remove", "rm", "delete", "del", "drop"], &["remove", "drop", "revoke"]),
    (&["create", "add"], &["create", "add"]),
    (&["update"], &["set"]),
];
/// Commands that belong to another noun than one expects.
const PHRASES: [(&[&str], &[&str]); 12] = [
    (&["shards", "move"], &["migrations", "start"]),
    (&["shards", "migrate"], &["migrations", "start"]),
    (&["drain"], &["nodes", "drain"]),
    (&["undrain"], &["nodes", "undrain"]),
    (&["policy"], &["rebalance", "policy"]),
    (&["rebalance", "status"], &["status"]),
    (&["cluster", "status"], &["status"]),
    (&["cluster", "health"], &["health"]),
    (&["cluster-info"], &["status"]),
    (&["endpoint", "health"], &["health"]),
    (&["endpoint", "status"], &["members", "list"]),
    (&["move-leader"], &["leader", "transfer", "--to"]),
];
/// Guesses that could mean several commands, or none. They get these errors, and nothing runs.
const UNCLEAR: [(&[&str], &str); 5] = [
    (&["backup"], "`snapshot save FILE` backs up the metadata, and `vector-node backup` the vectors"),
    (&["restore"], "`snapshot restore FILE` restores the metadata, and `vector-node restore` the vectors"),
    (&["members", "replace"], "start the new control node, and then run `members add NEW --replaces OLD`"),
    (&["nodes", "cordon"], CORDON),
    (&["cordon"], CORDON),
];
const CORDON: &str =
    "`nodes maintenance` takes a data node out of service for a while, and `nodes drain` for good";

/// Returns the error for a resolved command line that is an unclear guess.
pub(super) fn refusal(args: &[OsString]) -> Option<String> {
    let words = args.get(1..)?;
    let (phrase, advice) = UNCLEAR.iter().find(|(phrase, _)| begins(words, phrase))?;
    Some(format!("there is no command `{}`: {advice}", phrase.join(" ")))
}

/// Returns `args` with the command's own names first, and the options behind them.
pub(super) fn resolve(grammar: &Command, args: &[OsString]) -> Vec<OsString> {
    let (mut words, options) = split(args.get(1..).unwrap_or_default());
    // In `--wait nodes drain d1`, the switch would take `nodes` for its value.
    let takes_noun = |pair: &[OsString]| {
        let option = word(pair, 0);
        option.starts_with('-')
            && option != "--json"
            && !is_shared(option)
            && noun(grammar, word(pair, 1)).is_some()
    };
    if args.windows(2).take_while(|pair| pair.first() != words.first()).any(takes_noun) {
        return args.to_vec();
    }
    let wants_help = options.iter().any(|option| option == "-h" || option == "--help");
    // `get nodes` is `nodes get`. `route` would take the verb for a key.
    let second = noun(grammar, word(&words, 1)).filter(|command| !has_operands(command));
    let first = word(&words, 0);
    if noun(grammar, first).is_none() && !matches!(first, "help" | "endpoint") && second.is_some() {
        words.swap(0, 1);
    }
    if let Some(command) = noun(grammar, word(&words, 0)) {
        words[0] = command.get_name().into();
    }
    if let Some((phrase, meant)) = PHRASES.iter().find(|(phrase, _)| begins(&words, phrase)) {
        let meant = meant.iter().filter(|part| !(wants_help && part.starts_with('-')));
        words = meant.map(OsString::from).chain(words.split_off(phrase.len())).collect();
    }
    let (mut found, mut at) = (grammar.find_subcommand(word(&words, 0)), 1);
    while let Some(command) = found.filter(|command| !has_operands(command)) {
        if at == words.len() && !wants_help {
            words.extend(
                first_of(command, &["list", "show", "status"]).map(|verb| OsString::from(verb.get_name())),
            );
        }
        // `events` and `rebalance policy` read without a verb. `rebalance pause status` must not pause.
        let reads = !command.is_subcommand_required_set() && (at == 1 || command.has_subcommands());
        found = verb(command, word(&words, at), at + 1 < words.len());
        if let Some(verb) = found {
            words[at] = verb.get_name().into();
        } else if reads && READING.contains(&word(&words, at)) {
            words.remove(at);
        }
        at += 1;
    }
    args.iter().take(1).cloned().chain(words).chain(options).collect()
}

/// Separates the leading words from the rest. The options of [`Target`] may stand between the words, and any option before them.
fn split(args: &[OsString]) -> (Vec<OsString>, Vec<OsString>) {
    let (mut words, mut options) = (Vec::new(), Vec::new());
    let mut rest = args.iter().cloned();
    while let Some(arg) = rest.next() {
        let Some(option) = arg.to_str().filter(|text| text.starts_with('-')) else {
            words.push(arg);
            continue;
        };
        let lacks_value = !option.contains('=') && (option.starts_with("--") || option.len() == 2);
        let is_json = option == "--json";
        let is_end = option == "--" || !(is_json || words.is_empty() || is_shared(option));
        options.push(arg);
        if is_end {
            options.extend(rest.by_ref());
        } else if lacks_value && !is_json {
            options.extend(rest.next());
        }
    }
    for option in options.iter_mut().take_while(|option| *option != "--") {
        if *option == "--json" {
            *option = "--output=json".into();
        }
    }
    (words, options)
}

fn is_shared(option: &str) -> bool {
    let name = option.split_once('=').map_or(option, |(name, _)| name);
    Target::augment_args(Command::default()).get_arguments().any(|arg| {
        let mut longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        let mut shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
        longs.any(|long| name == format!("--{long}"))
            || shorts.any(|short| name.starts_with(&format!("-{short}")))
    })
}

/// Returns "" if there is no such word, or if it is not UTF-8.
fn word(words: &[OsString], at: usize) -> &str {
    words.get(at).and_then(|word| word.to_str()).unwrap_or_default()
}

fn begins(words: &[OsString], phrase: &[&str]) -> bool {
    phrase.iter().enumerate().all(|(at, part)| word(words, at) == *part)
}

fn has_operands(command: &Command) -> bool {
    command.get_positionals().next().is_some()
}

/// Finds a command by its singular or plural.
fn noun<'a>(grammar: &'a Command, typed: &str) -> Option<&'a Command> {
    let singular = typed.strip_suffix('s').unwrap_or(typed);
    first_of(grammar, &[typed, &format!("{typed}s"), &format!("{typed}es"), singular])
}

/// Finds a subcommand by its name or a synonym. `get` shows one item if an operand follows, and otherwise lists all.
fn verb<'a>(command: &'a Command, typed: &str, has_operand: bool) -> Option<&'a Command> {
    let meant: &[&str] = match (READING.contains(&typed), has_operand) {
        (true, true) => &["show", "list", "status"],
        (true, false) => &["list", "show", "status"],
        (false, _) => match SYNONYMS.iter().find(|(verbs, _)| verbs.contains(&typed)) {
            Some((_, meant)) => meant,
            None => &[],
        },
    };
    command.find_subcommand(typed).or_else(|| first_of(command, meant))
}

fn first_of<'a>(command: &'a Command, names: &[&str]) -> Option<&'a Command> {
    names.iter().find_map(|name| command.get_subcommands().find(|one| one.get_name() == *name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grammar() -> Command {
        Command::new("program").subcommands(crate::admin::commands())
    }

    fn resolved(line: &str) -> String {
        let args: Vec<OsString> = format!("program {line}").split(' ').map(OsString::from).collect();
        let words = resolve(&grammar(), &args);
        (1..words.len()).map(|at| word(&words, at)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn guess_becomes_a_valid_command() {
        for (guess, meant) in [
            ("node list", "nodes list"),
            ("alias ls", "aliases list"),
            ("completions fish", "completion fish"),
            ("nodes", "nodes list"),
            ("shards --node d1", "shards list --node d1"),
            ("settings ls", "settings show"),
            ("get nodes", "nodes list"),
            ("get -o wide node d1", "nodes show d1 -o wide"),
            ("describe collection ls", "collections show ls"),
            ("get events -n 3", "events -n 3"),
            ("delete collection docs --purge", "collections drop docs --purge"),
            ("nodes rm d1 d2", "nodes remove d1 d2"),
            ("token delete ci", "tokens revoke ci"),
            ("collections add docs --dim 3", "collections create docs --dim 3"),
            ("drain node d1", "nodes drain d1"),
            ("drain d1", "nodes drain d1"),
            ("shard move 7 --to d2", "migrations start 7 --to d2"),
            ("rebalance policy show", "rebalance policy"),
            ("rebalance status", "status"),
            ("endpoint status", "members list"),
            ("move-leader n2", "leader transfer --to n2"),
            ("--endpoints=a:1 -w json member list", "members list --endpoints=a:1 -w json"),
            ("--json nodes --seeds a:1 ls", "nodes list --output=json --seeds a:1"),
            (
                "--url a:1 -o json nodes list --url b:1 -o wide",
                "nodes list --url a:1 -o json --url b:1 -o wide",
            ),
            ("health --wait --json", "health --wait --output=json"),
            ("--timeout 5s health --wait", "health --timeout 5s --wait"),
        ] {
            assert_eq!(resolved(guess), meant);
            let parsed = grammar().try_get_matches_from(format!("program {meant}").split(' '));
            assert!(parsed.is_ok(), "{meant}: {parsed:?}");
        }
        assert!(PHRASES.iter().all(|(_, meant)| grammar().find_subcommand(meant[0]).is_some()));
    }

    #[test]
    fn operands_and_unclear_guesses_are_unchanged() {
        for line in [
            "route get list",
            "route -- --json",
            "get route key",
            "nodes show",
            "nodes --help",
            "help nodes",
            "rebalance policy",
            "collections drop list",
            "nodes revoke d1",
            "shards delete 7",
            "migrations delete 1",
            "delete docs",
            "rebalance pause status",
            "security rotate status",
            "cordon d1",
            "--wait nodes drain d1",
        ] {
            assert_eq!(resolved(line), line);
        }
    }
}
