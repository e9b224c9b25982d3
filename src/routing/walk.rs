//! Walks: commands that look at every key there is, which may take seconds. A node runs one shard by shard, and its event
//! loop serves others in between.
//!
//! So a walk does not show the data of one instant: it may or may not see what others write meanwhile. Later commands of
//! its own connection wait until it is over. If a shard moves away meanwhile, its new owner is asked for that part.

use ringfort_cluster::ShardId;
use ringfort_protocol::{Args, OwnedArgs};

use super::{
    Executed, Owned, Request, Router,
    combine::{combine, gather_of},
    pending::{Answer, PendingId},
    scatter::Joined,
    task::Follows,
};
use crate::{
    commands::{Command, Flags, Gather, Reply, Run, generic::on_shards::OnShards, reply::NO_ROOM},
    telemetry::commandlog::{Kind, kept},
};

/// Whether a command looks at every key.
pub fn is_walk(command: &Command) -> bool {
    matches!(command.run, Run::EachShard(_)) && gather_of(command) == Gather::Concat
}

impl Router {
    /// The shards through which a request walks on this node, if it does.
    pub(super) fn shards_to_walk(&self, request: &Request<'_>) -> Option<Vec<ShardId>> {
        let shards: Vec<ShardId> = match request.command.run {
            Run::EachShard(_) if is_walk(request.command) => {
                (0..self.node.store.shards()).map(ShardId).filter(|id| self.is_here(*id)).collect()
            }
            Run::OnShards => {
                let among = OnShards::parse(request.args, self.node.store.shards()).ok()?;
                is_walk(among.command).then_some(among.shards)?
            }
            _ => return None,
        };
        Some(shards).filter(|shards| shards.len() > 1)
    }

    /// What a client asked, where a node asks for some of its shards.
    pub(super) fn as_asked<'a>(
        &self,
        command: &'static Command,
        args: Args<'a>,
    ) -> (&'static Command, Args<'a>) {
        match command.run {
            Run::OnShards => match OnShards::parse(args, self.node.store.shards()) {
                Ok(among) => (among.command, among.args),
                Err(_) => (command, args),
            },
            _ => (command, args),
        }
    }

    /// Begins a walk. Nothing is visited before [`Router::walk_on`].
    pub(super) fn walk(&mut self, id: PendingId, request: &Request<'_>, shards: Vec<ShardId>) {
        let (command, args) = self.as_asked(request.command, request.args);
        let args = OwnedArgs::from(args);
        let mut room = self.node.memory.allowance().for_one_buffer();
        self.begin(id, Follows::Parts, move |steps, request| async move {
            let mut answers = Vec::with_capacity(shards.len());
            for shard in shards {
                steps.turn().await;
                let (asks, args) = OnShards::ask(command, std::iter::once(shard), args.as_args());
                let step = request.step(asks, args);
                // It is visited here. If it has moved away, its new owner is asked.
                let (step, visited) = steps.with(move |router, _| router.visit(step, shard)).await;
                let answer = match visited {
                    Some(answer) => answer,
                    None => steps.run(step).await,
                };
                let Some(left) = room.checked_sub(answer.reply.capacity()) else {
                    return NO_ROOM.into();
                };
                room = left;
                answers.push(answer);
            }
            let Joined { replies, written, walked } = answers.into();
            let mut out = Reply::new(request.resp);
            combine(gather_of(command), &replies, &[], &mut out, 0);
            Answer { reply: out.into_bytes(), written, walked }
        });
    }

    /// Visits one shard, and tells how long that took. Returns no answer if this node does not serve it.
    fn visit(&mut self, step: Owned, shard: ShardId) -> (Owned, Option<Answer>) {
        if !self.is_here(shard) {
            return (step, None);
        }
        let (began, mut out) = (self.node.clock.boot(), Reply::new(step.resp));
        let executed = self.execute(&step.as_request(), &[], None, &mut out);
        let Executed::Done(written) = executed else { return (step, None) };
        let walked = Some(self.node.clock.boot().saturating_sub(began));
        (step, Some(Answer { reply: out.into_bytes(), written, walked }))
    }

    /// Notes how long a client's walk took on this node. Returns that with what was asked, where it belongs into the
    /// command log.
    pub(super) fn note_walk(&mut self, request: &Request<'_>, nanos: u64) -> Option<(u64, Vec<Vec<u8>>)> {
        self.note_time(request.command, nanos);
        let micros = nanos / 1_000;
        let is_told =
            !request.command.flags.has(Flags::SKIP_SLOWLOG) && self.settings.stands_out(Kind::Slow, micros);
        is_told.then(|| (micros, kept(request.args)))
    }
}
