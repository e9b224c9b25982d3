//! Documents that are made from the code are fresh: `RINGFORT_BLESS=1 cargo test --test docs` makes them anew.

use std::{collections::BTreeSet, fmt::Write, fs, path::Path};

use ringfort::{
    commands::{Command, Find, Flags, Gather, KeyFlags, KeySpec, Run, Spread, families},
    config::directives::DIRECTIVES,
    ops::{exposition, metrics::METRICS},
};

/// The table of commands, as Markdown.
fn commands() -> String {
    let mut text = String::from(
        "# Commands\n\nThis page is generated from the declarations in `src/commands/`. A command is atomic if all \
         of its keys are on one node. The column *over nodes* says what holds if they are on several; a common \
         hash tag, as in `{user1}:name`, keeps keys together.\n",
    );
    let mut all: Vec<(String, &Command)> = Vec::new();
    for command in families().flatten() {
        if command.subcommands.is_empty() {
            all.push((command.name.to_uppercase(), command));
        }
        for sub in command.subcommands {
            all.push((format!("{} {}", command.name, sub.name).to_uppercase(), sub));
        }
    }
    all.sort_by_key(|(name, command)| (command.group.name(), name.clone()));
    let mut group = "";
    for (name, command) in all {
        if command.group.name() != group {
            group = command.group.name();
            let _ = write!(
                text,
                "\n## {group}\n\n| command | what it does | since | cost | over nodes |\n| --- | --- | --- | --- | --- |\n"
            );
        }
        let summary = command.summary.replace('|', "\\|");
        let complexity = command.complexity.replace('|', "\\|");
        let _ = writeln!(
            text,
            "| `{name}` | {summary} | {} | {complexity} | {} |",
            command.since,
            guarantee(command)
        );
    }
    text
}

const SCANNED: &str = "returns every key that exists during the whole scan";

/// What other clients may see of a command whose keys are on several nodes, and what is left if a node fails meanwhile.
fn guarantee(command: &Command) -> &'static str {
    let writes = command.flags.has(Flags::WRITE);
    let changed = command.keys.iter().filter(|keys| !keys.flags.is_read_only()).count();
    match command.spread {
        _ if matches!(command.run, Run::Session(_) | Run::Control | Run::Wait | Run::Container) => "",
        _ if command.keys.iter().any(|keys| keys.flags.has(KeyFlags::NOT_KEY)) => SCANNED,
        _ if matches!(command.run, Run::Migrate) => "key by key; a key that changes meanwhile is sent again",
        _ if matches!(command.run, Run::Script(_)) => "atomic",
        _ if is_single(command) => "one key: atomic",
        Spread::Together if command.keys.is_empty() => "",
        Spread::InTurn => "tries the keys in turn; takes from one key, atomically",
        // A command that also reads a key changes one other key: GEORADIUS has two options that name it.
        Spread::Together if changed > 1 && changed == command.keys.len() => "atomic",
        Spread::Together if writes => "atomic",
        Spread::Together => "each node reads its keys, not at one instant",
        Spread::Keys(Gather::Streams) => "each node reads its streams, not at one instant",
        Spread::Keys(Gather::Deliveries) => {
            "each node delivers from its streams, or none if one refuses; a node that fails is left out"
        }
        Spread::Keys(_) if writes => "atomic on each node, not as a whole",
        Spread::Keys(_) => "each node reads its keys, not at one instant",
        Spread::Everywhere(_) => "atomic in each shard, not as a whole",
        Spread::Cursor => SCANNED,
    }
}

/// Whether the command takes exactly one key.
fn is_single(command: &Command) -> bool {
    matches!(command.keys, [KeySpec { find: Find::Range { last: 0, .. }, .. }])
}

/// Holds a document against what the code makes of it, or writes it.
fn check_or_bless(name: &str, made: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name);
    if std::env::var_os("RINGFORT_BLESS").is_some() {
        fs::write(&path, made).expect("the document can be written");
        return;
    }
    let kept = fs::read_to_string(&path).unwrap_or_default();
    assert!(kept == made, "docs/{name} is stale; make it anew by RINGFORT_BLESS=1 cargo test --test docs");
}

#[test]
fn the_table_of_commands_is_fresh() {
    check_or_bless("commands.md", &commands());
}

#[test]
fn the_table_of_metrics_is_fresh() {
    check_or_bless("metrics.md", &exposition::reference(METRICS));
}

#[test]
fn the_page_of_settings_has_every_name_default_and_scope() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/settings.md");
    let text = fs::read_to_string(path).expect("it is there");
    let (free, fixed) = text.split_once("\n## Settings with one value").expect("it has this section");
    let mut missing = Vec::new();
    for directive in DIRECTIVES {
        let default = match directive.default() {
            none if none.is_empty() => "none".to_owned(),
            default => format!("`{default}`"),
        };
        let row = format!("| `{}` | {default} |", directive.name);
        let changes = if directive.can_change() { "yes" } else { "no" };
        let whole = format!("{row} {changes} | {} |", directive.scope.name());
        if !fixed.contains(&row) && !free.contains(&whole) {
            missing.push(whole);
        }
    }
    assert!(missing.is_empty(), "docs/settings.md has no rows that begin like this: {missing:#?}");
}

/// The names of constants in the code that limit how much something may hold.
fn limits(folder: &Path, found: &mut BTreeSet<String>) {
    for path in fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            limits(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("the code can be read");
            let names = text.split("const ").skip(1).filter_map(|rest| rest.split_once(": usize ="));
            found.extend(names.map(|(name, _)| name.to_owned()).filter(|name| name.ends_with("_LIMIT")));
        }
    }
}

#[test]
fn the_architecture_lists_every_limit() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = BTreeSet::new();
    ["src", "cluster/src", "protocol/src"].iter().for_each(|folder| limits(&root.join(folder), &mut found));
    assert!(found.contains("HOLES_LIMIT") && found.contains("RECORD_LIMIT"), "{found:?}");
    let text = fs::read_to_string(root.join("docs/architecture/limits.md")).expect("it is there");
    let missing: Vec<_> = found.iter().filter(|name| !text.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "give them a place in docs/architecture/limits.md: {missing:?}");
}
