//! WAITAOF. No node has an append-only file, so it behaves as in Redis with `appendonly no` on the primary and on all
//! replicas: no write is ever reported as synced to disk.

use ringfort_protocol::Args;

use super::{Acl, Command, CommandError, Flags, Run, parse};

/// The reply: neither the primary nor any replica has synced the writes.
pub const NOTHING_SYNCED: &[u8] = b"*2\r\n:0\r\n:0\r\n";

/// The handler serves the cases that do not block, such as transactions and scripts.
pub(super) const WAITAOF: Command = Command {
    name: "waitaof",
    syntax: "local:int replicas:int milliseconds:int",
    summary: "Reports that no append-only file has the writes of this connection; waits for the timeout if replicas are required",
    since: "7.2.0",
    arity: 4,
    flags: Flags::BLOCKING,
    acl: Acl::CONNECTION,
    run: Run::Session(|cx, args| {
        timeout(args)?;
        cx.out.extend(NOTHING_SYNCED.to_vec());
        Ok(())
    }),
    ..Command::BASE
};

/// If this is a WAITAOF that blocks: for how many milliseconds; 0 means without limit.
pub fn blocks_for(command: &Command, args: Args<'_>) -> Option<u64> {
    if command.name == WAITAOF.name { timeout(args).ok().flatten() } else { None }
}

/// Checks the arguments, and returns the timeout if any replica is required.
fn timeout(args: Args<'_>) -> Result<Option<u64>, CommandError> {
    let local = parse::within(args.at(1), 0..=1)?;
    let replicas = parse::positive(args.at(2))?;
    let millis = parse::timeout_millis(args.at(3))?;
    if local > 0 {
        let text = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
        return Err(CommandError::other(text));
    }
    Ok((replicas > 0).then_some(millis))
}
