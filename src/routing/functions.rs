//! FUNCTION: changes of the libraries that all nodes have.
//!
//! A change is made of the libraries that the primary of the first shard has, and given to it; if these have changed
//! meanwhile, all begins anew. Then every node gets them. One that could not be reached asks later
//! ([`Router::renew_libraries`]).
//!
//! A cluster client sends the same change to every primary and expects each to accept it. So on the cluster port, each node
//! accepts a change once even if another node has made it already.

use std::sync::Arc;

use ringfort_cluster::{ShardId, codec};

use super::{
    Owned, Route, Router,
    combine::body,
    pending::Answer,
    script_texts::at_all_nodes,
    task::{Step, Steps},
};
use crate::{
    clients::PortKind,
    commands::{
        Command, CommandError, Reply,
        error::is_error,
        functions::{CHANGE, GET, PUT, VERSION, list, renew, stats},
        scripting::About,
        transactions::shard::{SERVED, ask as ask_shard},
    },
    dump::{decode_libraries, encode_libraries},
    scripting::{LIBRARIES_LIMIT, Libraries, Shelf, library_name},
};

/// How often a change is tried while others change the libraries, or their owner is not known.
const ATTEMPTS: u32 = 100;

const CLUSTER_DOWN: CommandError =
    CommandError::other("CLUSTERDOWN The libraries cannot be changed at the moment; try again");

/// A change of the libraries.
enum Change {
    Load { code: Vec<u8>, replaces: bool },
    Delete(Vec<u8>),
    Flush,
    Restore { codes: Vec<Vec<u8>>, policy: Policy },
}

impl Change {
    /// The names of the libraries that it adds or deletes.
    fn names(&self) -> Vec<String> {
        match self {
            Self::Load { code, .. } => library_name(code).into_iter().collect(),
            Self::Restore { codes, .. } => codes.iter().filter_map(|code| library_name(code).ok()).collect(),
            Self::Delete(name) => vec![String::from_utf8_lossy(name).into_owned()],
            Self::Flush => Vec::new(),
        }
    }

    /// Whether it would fail only because it was made already.
    fn is_repeated(&self, libraries: &Libraries) -> bool {
        let is_loaded = |code: &Vec<u8>| {
            library_name(code)
                .is_ok_and(|name| libraries.all.get(&name).is_some_and(|stored| stored.code == *code))
        };
        match self {
            Self::Load { code, replaces: false } => is_loaded(code),
            Self::Restore { codes, policy: Policy::Append } => codes.iter().all(is_loaded),
            Self::Delete(name) => !libraries.all.contains_key(&*String::from_utf8_lossy(name)),
            Self::Load { .. } | Self::Restore { .. } | Self::Flush => false,
        }
    }

    /// Claims it for this node's cluster port. Returns whether all of it was unclaimed.
    fn claim(&self, shelf: &Shelf) -> bool {
        if matches!(self, Self::Flush | Self::Restore { policy: Policy::Flush, .. }) {
            shelf.claim_all();
        }
        self.names().iter().filter(|name| !shelf.claim(name)).count() == 0
    }
}

/// What becomes of libraries that are there already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Flush,
    Append,
    Replace,
}

/// Answers FUNCTION.
pub(super) async fn about_functions(steps: &Steps, request: &Arc<Owned>, about: About, out: &mut Reply) {
    let change = match about {
        About::DumpLibraries | About::ListLibraries | About::Stats => {
            let libraries = steps.with(|router, _| router.node.libraries.load()).await;
            match about {
                About::DumpLibraries => {
                    let codes = libraries.all.values().map(|stored| stored.code.as_slice());
                    out.bulk(&encode_libraries(codes));
                }
                About::Stats => stats(&libraries, out),
                _ => {
                    if let Err(error) = list(&libraries, request.args.as_args(), out) {
                        out.error(&error);
                    }
                }
            }
            return;
        }
        _ => parse(request, about),
    };
    let changed = match change {
        Ok(change) => make(steps, request, Arc::new(change)).await,
        Err(error) => Err(error),
    };
    match changed {
        Ok(Some(name)) => out.bulk(name.as_bytes()),
        Ok(None) => out.ok(),
        Err(error) => out.error(&error),
    }
}

fn parse(request: &Owned, about: About) -> Result<Change, CommandError> {
    let args = request.args.as_args();
    match about {
        About::LoadLibrary => {
            let (code, options) = (args.at(args.len() - 1).to_vec(), args.slice(2..args.len() - 1));
            let mut replaces = false;
            for option in options.iter() {
                if !option.eq_ignore_ascii_case(b"replace") {
                    return Err(CommandError::quoting("ERR Unknown option given: ", option, ""));
                }
                replaces = true;
            }
            Ok(Change::Load { code, replaces })
        }
        About::DeleteLibrary => Ok(Change::Delete(args.at(2).to_vec())),
        About::RestoreLibraries => {
            let policy = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
                None | Some(b"append") => Policy::Append,
                Some(b"flush") => Policy::Flush,
                Some(b"replace") => Policy::Replace,
                Some(_) => {
                    let text =
                        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
                    return Err(CommandError::other(text));
                }
            };
            let codes = decode_libraries(args.at(2), LIBRARIES_LIMIT)
                .map_err(|error| CommandError::made(error.to_string()))?;
            Ok(Change::Restore { codes, policy })
        }
        _ => match args.get(2) {
            Some(how) if !how.eq_ignore_ascii_case(b"async") && !how.eq_ignore_ascii_case(b"sync") => {
                Err(CommandError::other("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"))
            }
            _ => Ok(Change::Flush),
        },
    }
}

/// Makes a change on all nodes. Returns the name of the library that was loaded.
async fn make(steps: &Steps, request: &Owned, change: Arc<Change>) -> Result<Option<String>, CommandError> {
    let is_of_one_node = request.door == PortKind::Cluster;
    for _ in 0..ATTEMPTS {
        // While the first shard moves to another node, or nobody serves it, this waits.
        let served = ask_shard(&SERVED, ShardId(0), std::iter::empty());
        if is_error(&steps.run(request.step(&SERVED, served)).await.reply) {
            return Err(CLUSTER_DOWN);
        }
        let to = match steps.with(|router, _| router.route_of(ShardId(0))).await {
            Route::Here => None,
            Route::Peer(peer) => Some(peer),
            Route::Nobody => continue,
        };
        let ask = async |command: &'static Command, arg: Option<&[u8]>| {
            let args = std::iter::once(command.name.as_bytes()).chain(arg).collect();
            let answer = steps.run(Step { to, ..request.step(command, args).into() }).await;
            body(&answer.reply).map(<[u8]>::to_vec)
        };
        let known = ask(&GET, None).await;
        let Some(known) = known.and_then(|known| codec::decode::<Libraries>(&known).ok()) else { continue };
        if is_of_one_node && change.is_repeated(&known) {
            let (what, known) = (Arc::clone(&change), known.clone());
            let claim = move |router: &mut Router, _| {
                // The change may still be on its way to this node.
                renew(&router.node, known);
                what.claim(&router.node.libraries)
            };
            if steps.with(claim).await {
                return Ok(change.names().pop().filter(|_| matches!(*change, Change::Load { .. })));
            }
        }
        let what = Arc::clone(&change);
        let (mut changed, name) = steps.with(move |router, _| router.changed_libraries(known, &what)).await?;
        let version = ask(&CHANGE, Some(&codec::encode(&changed))).await;
        if let Some(version) = version.and_then(|version| codec::decode(&version).ok()) {
            changed.version = version;
            at_all_nodes(steps, request, &PUT, Some(&codec::encode(&changed))).await;
            if is_of_one_node {
                steps.with(move |router, _| change.claim(&router.node.libraries)).await;
            }
            return Ok(name);
        }
        // Another change came first, or the first shard has begun to move.
        steps.turn().await;
    }
    Err(CLUSTER_DOWN)
}

impl Router {
    /// The libraries after a change, and the name of the one that was loaded.
    fn changed_libraries(
        &mut self,
        mut libraries: Libraries,
        change: &Change,
    ) -> Result<(Libraries, Option<String>), CommandError> {
        let mut add = |libraries: &mut Libraries, code: &[u8], replaces: bool| {
            let library = self.load_library(code).map_err(CommandError::made)?;
            let name = library.name.clone();
            libraries.add(library, code, replaces).map_err(CommandError::made)?;
            Ok::<_, CommandError>(name)
        };
        let mut name = None;
        match change {
            Change::Load { code, replaces } => name = Some(add(&mut libraries, code, *replaces)?),
            Change::Delete(name) => {
                let name = String::from_utf8_lossy(name);
                if libraries.all.remove(&*name).is_none() {
                    return Err(CommandError::other("ERR Library not found"));
                }
            }
            Change::Flush => libraries.all.clear(),
            Change::Restore { codes, policy } => {
                if *policy == Policy::Flush {
                    libraries.all.clear();
                }
                for code in codes {
                    add(&mut libraries, code, *policy == Policy::Replace).map_err(|error| {
                        let text =
                            String::from_utf8_lossy(&error.text()).replace("ERR Library '", "ERR Library ");
                        CommandError::made(text.replace("' already", " already"))
                    })?;
                }
            }
        }
        Ok((libraries, name))
    }

    /// Asks another node whether it has newer libraries. To be called now and then, by one loop.
    pub fn renew_libraries(&mut self) {
        let peers = self.peers_alive();
        let Some(peer) = peers.get(self.dice.roll() as usize % peers.len().max(1)).copied() else { return };
        self.begin_alone(move |steps, request| async move {
            let ask = async |command: &'static Command| {
                let args = [command.name].into_iter().collect();
                let step = Step { to: Some(peer), ..request.step(command, args).into() };
                let answer = steps.read(step).await.unwrap_or_default();
                body(&answer.reply).map(<[u8]>::to_vec)
            };
            let mine = steps.with(|router, _| router.node.libraries.load().version).await;
            let theirs: Option<(u64, u64)> = ask(&VERSION).await.and_then(|bytes| codec::decode(&bytes).ok());
            if theirs.is_some_and(|theirs| theirs > mine)
                && let Some(libraries) =
                    ask(&GET).await.and_then(|bytes| codec::decode::<Libraries>(&bytes).ok())
            {
                steps.with(move |router, _| renew(&router.node, libraries)).await;
            }
            Answer::default()
        });
    }
}
