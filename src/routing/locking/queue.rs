//! A queue that lets a limited number of tasks proceed, in the order of their arrival.

use std::{
    cell::Cell,
    collections::VecDeque,
    rc::{Rc, Weak},
};

use crate::routing::{PendingId, task::Steps};

/// A task's place in a queue. Dropping it leaves the queue; [`Queue::admit`] then finds room for the next task.
pub(super) struct Ticket(Rc<Cell<bool>>);

impl Ticket {
    /// Waits until the task may proceed.
    pub(super) async fn wait(&self, steps: &Steps) {
        steps.until(|_| self.0.get().then_some(())).await;
    }
}

#[derive(Default)]
pub(super) struct Queue {
    admitted: Vec<Weak<Cell<bool>>>,
    waiting: VecDeque<(PendingId, Weak<Cell<bool>>)>,
}

impl Queue {
    pub(super) fn enter(&mut self, task: PendingId) -> Ticket {
        let is_admitted = Rc::default();
        self.waiting.push_back((task, Rc::downgrade(&is_admitted)));
        Ticket(is_admitted)
    }

    /// Admits waiting tasks until `limit` are admitted, and returns them. The caller wakes them.
    pub(super) fn admit(&mut self, limit: usize) -> Vec<PendingId> {
        self.admitted.retain(|ticket| ticket.strong_count() > 0);
        let mut tasks = Vec::new();
        while self.admitted.len() < limit
            && let Some((task, ticket)) = self.waiting.pop_front()
        {
            if let Some(is_admitted) = ticket.upgrade() {
                is_admitted.set(true);
                self.admitted.push(ticket);
                tasks.push(task);
            }
        }
        tasks
    }

    /// Whether no task was admitted or waiting at the last [`Queue::admit`].
    pub(super) fn is_empty(&self) -> bool {
        self.admitted.is_empty() && self.waiting.is_empty()
    }
}
