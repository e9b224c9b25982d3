//! Published messages, and what nodes tell each other about channels ([`pubsub`](crate::pubsub)).

use ringfort_cluster::{Member, NodeId};

use super::{
    Router,
    pending::Answer,
    task::{Step, Steps},
};
use crate::{
    commands::pubsub::{Message, NEWS, Source, heard},
    pubsub::Batch,
};

impl Router {
    /// Takes over which other nodes there are.
    pub(super) fn meet(&self) {
        let me = self.node.member();
        let alive = self.topology.nodes.keys().filter_map(|id| self.topology.alive(id));
        let others: Vec<Member> = alive.filter(|other| other.node != me.node).collect();
        let (bound, now) = (self.settings.output_limits.messages(), self.now.boot);
        if self.node.pubsub.meet(self.topology.version, me, &others, (bound, now)) {
            self.node.pubsub.close_all("this node was declared dead meanwhile", bound, now);
        }
    }

    /// Tells other nodes who listens here, and what was published. To be called by one loop.
    pub fn tell_news(&mut self) {
        if self.is_cut_off() {
            let (bound, now) = (self.settings.output_limits.messages(), self.now.boot);
            self.node.pubsub.close_all("this node does not reach the others", bound, now);
        }
        for peer in self.peers_alive() {
            let to = self.peers[usize::from(peer)].member;
            if let Some(batch) = self.node.pubsub.next_batch(to, NEWS.name) {
                self.begin_alone(move |steps, request| async move {
                    let ask = |batch: &Batch| Step {
                        to: Some(peer),
                        ..request.step(&NEWS, batch.args.clone()).into()
                    };
                    tell(&steps, to, batch, ask).await
                });
            }
        }
    }

    /// Publishes what scripts have left for the time when they are done.
    pub(super) fn publish_left(&mut self) {
        self.announce_changes();
        let messages = std::mem::take(&mut self.published);
        self.publish_messages(messages);
    }

    pub(super) fn publish_messages(&self, messages: impl IntoIterator<Item = Message>) {
        let (bound, now) = (self.settings.output_limits.messages(), self.now.boot);
        for Message { kind, channel, text, source } in messages {
            self.node.pubsub.publish_for(self.owner_of(&source), kind, &channel, &text, (bound, now));
        }
    }

    /// The only node whose cluster port delivers a message; `None` if all do.
    fn owner_of(&self, source: &Source) -> Option<NodeId> {
        match source {
            // Nodes of earlier releases cannot read a message that has an owner.
            _ if self.topology.is_upgrading() => None,
            Source::Client => None,
            Source::OwnKey => Some(self.node.id),
            Source::Key(key) => {
                let shard = self.topology.shard(self.node.store.shard_of(self.node.store.key(key).slot));
                Some(shard.primary.map_or(self.node.id, |primary| primary.node))
            }
        }
    }
}

/// Sends requests until there is nothing more to tell, or one is not answered.
async fn tell(steps: &Steps, to: Member, first: Batch, ask: impl Fn(&Batch) -> Step) -> Answer {
    let mut next = Some(first);
    while let Some(batch) = next.take() {
        let answer = heard(&steps.run(ask(&batch)).await.reply);
        next = steps
            .with(move |router, _| {
                router.node.pubsub.end_batch(&batch, answer);
                answer.and_then(|_| router.node.pubsub.next_batch(to, NEWS.name))
            })
            .await;
    }
    Answer::default()
}
