//! Checks that the generated pages are current. `RINGFORT_BLESS=1 cargo test --workspace --test docs` regenerates them.

use std::{collections::BTreeMap, fmt::Write, fs, path::Path};

use ringfort::{
    commands::{Command, Find, Flags, Gather, KeyFlags, KeySpec, Run, Spread, families},
    config::directives::DIRECTIVES,
    ops::{exposition, metrics::METRICS},
};

const INTRODUCTION: &str = "\
# Commands

Commands work as in Redis and Valkey, with [a few differences](clients.md#where-it-differs-from-redis).
`COMMAND DOCS name` returns the arguments, the summary and the cost of each. `RINGFORT` is the command behind `ringfort cluster`.
This page is generated from the declarations of the commands.
";

const ACROSS_SHARDS: &str = "
## Keys in several shards

A command is atomic if all of its keys are in one shard, which a common hash tag ensures: `{user1}:name`, `{user1}:cart`.
Keys on one node may be in different shards. A [transaction](guarantees.md#order-and-atomicity) is atomic for any keys.
For a single command across shards, this holds:

| guarantee | commands |
| --- | --- |
";

/// The names of commands, each with those of its subcommands.
#[derive(Default)]
struct Names(BTreeMap<String, Vec<String>>);

impl Names {
    fn add(&mut self, command: &Command, subcommand: Option<&Command>) {
        let subcommands = self.0.entry(command.name.to_uppercase()).or_default();
        subcommands.extend(subcommand.map(|subcommand| subcommand.name.to_uppercase()));
        subcommands.sort();
    }

    fn markdown(&self) -> String {
        let names = self.0.iter().map(|(name, subcommands)| match subcommands.join("`, `") {
            none if none.is_empty() => format!("`{name}`"),
            subcommands => format!("`{name}` (`{subcommands}`)"),
        });
        names.collect::<Vec<_>>().join(", ")
    }
}

/// The page of commands, as Markdown.
fn commands() -> String {
    let mut groups: BTreeMap<&str, Names> = BTreeMap::new();
    let mut guarantees: BTreeMap<&str, Names> = BTreeMap::new();
    let mut refused = Names::default();
    for parent in families().flatten() {
        let alone = parent.subcommands.is_empty().then_some(None);
        for subcommand in parent.subcommands.iter().map(Some).chain(alone) {
            let command = subcommand.unwrap_or(parent);
            if ["Not supported", "Returns an error"].iter().any(|start| command.summary.starts_with(start)) {
                refused.add(parent, subcommand);
                continue;
            }
            groups.entry(command.group.name()).or_default().add(parent, subcommand);
            if let Some(guarantee) = guarantee(command) {
                guarantees.entry(guarantee).or_default().add(parent, subcommand);
            }
        }
    }
    format!(
        "{INTRODUCTION}\n## Supported\n\n| group | commands |\n| --- | --- |\n{}\n\
         ## Refused\n\nThese return an error that says why:\n\n{}\n{ACROSS_SHARDS}{}",
        rows(&groups),
        refused.markdown(),
        rows(&guarantees)
    )
}

fn rows(table: &BTreeMap<&str, Names>) -> String {
    table.iter().fold(String::new(), |mut text, (label, names)| {
        let _ = writeln!(text, "| {label} | {} |", names.markdown());
        text
    })
}

/// What other clients may see of a command whose keys are in several shards, and what is left if a node fails meanwhile.
fn guarantee(command: &Command) -> Option<&'static str> {
    const ATOMIC: &str = "Atomic.";
    const PER_SHARD: &str = "Atomic in each shard, but not as a whole.";
    const READS: &str = "Reads the keys of different nodes at different times.";
    const SCANS: &str = "Returns every key that exists during the whole scan.";
    let writes = command.flags.has(Flags::WRITE);
    if matches!(
        command.run,
        Run::Session(_) | Run::Control | Run::Wait | Run::Container | Run::Transaction(_)
    ) {
        return None;
    }
    Some(match command.spread {
        _ if command.keys.iter().any(|keys| keys.flags.has(KeyFlags::NOT_KEY)) => SCANS,
        _ if matches!(command.run, Run::Migrate) => "Moves one key at a time.",
        _ if matches!(command.run, Run::Script(_)) => ATOMIC,
        _ if matches!(command.run, Run::External(_)) => {
            "Atomic, except for reads of the keys that patterns name."
        }
        _ if is_single(command) => return None,
        Spread::Together if command.keys.is_empty() => return None,
        Spread::InTurn => "Tries the keys in turn, and pops from one atomically.",
        Spread::Together | Spread::Everywhere(_) if writes => ATOMIC,
        Spread::Keys(Gather::Deliveries) => {
            "Delivers from each node, or from none if one returns an error. A failed node is left out."
        }
        Spread::Keys(_) if writes => PER_SHARD,
        Spread::Together | Spread::Keys(_) => READS,
        Spread::Everywhere(_) => PER_SHARD,
        Spread::Cursor => SCANS,
    })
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
    assert!(
        kept == made,
        "docs/{name} is stale; regenerate it with RINGFORT_BLESS=1 cargo test --workspace --test docs"
    );
}

#[test]
fn the_page_of_commands_is_fresh() {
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

/// The fixed limits of `docs/limits.md`: the start of a row, and the constant that holds its value.
const LIMITS: [(&str, &str); 24] = [
    ("nested arrays", "JSON_DEPTH_LIMIT"),
    ("a JSON path", "PATH_BYTES_LIMIT"),
    ("steps of a command", "PATH_STEPS_LIMIT"),
    ("values that one `JSON`", "JSON_CHANGES_LIMIT"),
    ("a Bloom filter", "FILTER_BYTES_LIMIT"),
    ("a command or reply forwarded", "FLAT_LIMIT"),
    ("values that a command", "CARRY_LIMIT"),
    ("keys that one `SCAN`", "VISITS_LIMIT"),
    ("`*` in a pattern", "STARS_LIMIT"),
    ("queued commands", "QUEUED_BYTES_LIMIT"),
    ("watched keys", "MARKS_LIMIT"),
    ("Lua memory", "LUA_MEMORY_LIMIT"),
    ("scripts cached", "SCRIPTS_LIMIT"),
    ("scripts cached", "SCRIPTS_BYTES_LIMIT"),
    ("scripts from `SCRIPT LOAD`", "LOADED_BYTES_LIMIT"),
    ("all function libraries", "LIBRARIES_LIMIT"),
    ("messages queued", "BURST_LIMIT"),
    ("messages queued", "UNHEARD_LIMIT"),
    ("unread `MONITOR`", "MONITOR_LIMIT"),
    ("blocked commands", "BLOCKED_LIMIT"),
    ("subscribed patterns", "LISTENED_PATTERNS_LIMIT"),
    ("subscribed patterns", "PATTERN_LIMIT"),
    ("all ACL users", "USERS_LIMIT"),
    ("Redis or Valkey replicas", "REPLICAS_LIMIT"),
];

/// Appends all Rust sources below a folder.
fn read_sources(folder: &Path, code: &mut String) {
    for path in fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            read_sources(&path, code);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            code.push_str(&fs::read_to_string(&path).expect("the code can be read"));
        }
    }
}

/// A constant such as `100_000` or `256 << 20` as the page shows it, but without commas.
fn shown(constant: &str) -> String {
    match constant.split_once(" << ") {
        None => constant.replace('_', ""),
        Some((number, "10")) => format!("{number} KiB"),
        Some((number, "20")) => format!("{number} MiB"),
        Some((number, "30")) => format!("{number} GiB"),
        Some((number, shift)) => {
            let [number, shift] = [number, shift].map(|text| text.parse::<u64>().expect("a number"));
            (number << shift).to_string()
        }
    }
}

#[test]
fn the_page_of_limits_has_the_values_of_the_code() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut code = String::new();
    for folder in ["src", "crates", "protocol/src"] {
        read_sources(&root.join(folder), &mut code);
    }
    let page = fs::read_to_string(root.join("docs/limits.md")).expect("it is there").replace(',', "");
    for (label, name) in LIMITS {
        let (_, rest) = code.split_once(&format!("const {name}: usize = ")).expect(name);
        let value = shown(rest.split_once(';').expect(name).0);
        let row = page.lines().find(|row| row.starts_with(&format!("| {label}"))).expect(label);
        assert!(row.contains(&format!(" {value} ")), "{name} is {value}, but docs/limits.md says: {row}");
    }
}
