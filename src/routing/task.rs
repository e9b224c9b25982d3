//! Commands that take several steps, as functions that read from top to bottom.
//!
//! Such a function is a *task*. It gets [`Steps`], by which it sends requests and awaits replies, and the router polls it
//! whenever something of that is there. No runtime is involved, so all of it is a state machine that a test can drive
//! step by step. Between two of its steps a task may use the router itself ([`Steps::with`]).
//!
//! If the wait of a task is to end, it is told how ([`Steps::ending`]); what that means is for the task to decide: one that
//! has changed something goes on to its end. What it still has asked for when it ends is given up.

use std::{
    any::Any,
    cell::{Cell, RefCell},
    collections::VecDeque,
    fmt,
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use slab::Slab;

use super::{
    Asker, Owned, PeerIndex, Place, Router,
    clients::Ending,
    combine::is_null,
    pending::{Answer, PendingId, State},
};
use crate::commands::{CommandError, session::Later};

/// Tasks of one loop that may be under way at a time. Their memory counts against `maxmemory-clients`.
const TASKS_LIMIT: usize = 1_000_000;

/// Reads that a task has under way at a time.
const READS: usize = 64;

/// What is under way.
pub(super) struct Task {
    /// The function; `None` while it runs.
    run: Option<Run>,
    desk: Rc<Desk>,
    pub(super) follows: Follows,
}

type Run = Pin<Box<dyn Future<Output = Answer>>>;

impl Task {
    /// Whether it runs to its end even if its client disconnects.
    pub(super) fn outlives_client(&self) -> bool {
        self.desk.outlives_client.get()
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("follows", &self.follows).finish_non_exhaustive()
    }
}

/// What later requests of the same connection may follow, if they need the same shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Follows {
    /// Each part of the task, on its way.
    Parts,
    /// Nothing: they run when all of it is over.
    Nothing,
}

/// What a task and the router leave for each other.
#[derive(Default)]
struct Desk {
    /// What the task wants to be done with the router, before it goes on.
    wish: RefCell<Option<Wish>>,
    asked: RefCell<Slab<Asked>>,
    /// What was answered and not taken yet, in the order in which it was answered.
    answered: RefCell<VecDeque<usize>>,
    ending: Cell<Option<Ending>>,
    /// It is its turn, or its time has come.
    may_go_on: Cell<bool>,
    /// The task runs to its end even if its client disconnects.
    outlives_client: Cell<bool>,
}

type Wish = Box<dyn FnOnce(&mut Router, PendingId)>;

/// What a task has asked for.
enum Asked {
    /// It is not answered yet. The request, once it is in the table.
    Open(Option<PendingId>),
    Answered(Answer),
    /// What a worker has made.
    Made(Box<dyn Any + Send>),
}

/// A request of a task.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) request: Owned,
    /// It is looked at once, and soon; where that is not possible, there is nothing.
    pub(super) last_look: bool,
    /// It is for this peer, whatever it has.
    pub(super) to: Option<PeerIndex>,
}

impl From<Owned> for Step {
    fn from(request: Owned) -> Self {
        Self { request, last_look: false, to: None }
    }
}

/// By which a task gets things done.
#[derive(Clone)]
pub(super) struct Steps(Rc<Desk>);

/// A request that a task has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Number(usize);

impl Steps {
    /// Lets `work` use the router.
    pub(super) async fn with<R: 'static>(
        &self,
        work: impl FnOnce(&mut Router, PendingId) -> R + 'static,
    ) -> R {
        let result = Rc::new(RefCell::new(None));
        let put = Rc::clone(&result);
        *self.0.wish.borrow_mut() =
            Some(Box::new(move |router, id| *put.borrow_mut() = Some(work(router, id))));
        poll_fn(|_| result.borrow_mut().take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Sends a request to where it is to run.
    pub(super) async fn send(&self, step: impl Into<Step>) -> Number {
        let (number, step) = (self.0.asked.borrow_mut().insert(Asked::Open(None)), step.into());
        self.with(move |router, task| router.submit_step(Asker::Task { task, number }, step)).await;
        Number(number)
    }

    /// Waits for the reply to a request.
    pub(super) async fn reply(&self, to: Number) -> Answer {
        poll_fn(|_| self.take_reply(to).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// The reply to a request, if it is there.
    pub(super) fn take_reply(&self, to: Number) -> Option<Answer> {
        if !self.has_reply(to) {
            return None;
        }
        let Asked::Answered(answer) = self.0.asked.borrow_mut().remove(to.0) else { return None };
        self.forget_taken();
        Some(answer)
    }

    fn forget_taken(&self) {
        let mut answered = self.0.answered.borrow_mut();
        while answered.front().is_some_and(|first| !self.has_reply(Number(*first))) {
            answered.pop_front();
        }
    }

    /// The reply that came first of those that were not taken yet. If the wait of the task is to end before there is one,
    /// and it `may_end`, how it is to end.
    pub(super) async fn next(&self, may_end: bool) -> Result<(Number, Answer), Ending> {
        self.until(|steps| {
            let first = steps.0.answered.borrow().front().copied().map(Number);
            let reply = first.and_then(|number| Some((number, steps.take_reply(number)?)));
            reply.map(Ok).or_else(|| steps.ending().filter(|_| may_end).map(Err))
        })
        .await
    }

    /// Whether the reply to a request is there.
    pub(super) fn has_reply(&self, to: Number) -> bool {
        matches!(self.0.asked.borrow().get(to.0), Some(Asked::Answered(_)))
    }

    /// Has a worker do something that takes long.
    pub(super) async fn on_worker<R: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Router) -> R + Send + 'static,
    ) -> R {
        let number = self.0.asked.borrow_mut().insert(Asked::Open(None));
        self.with(move |router, task| {
            let home = router.index;
            router.parking.workers.give(Box::new(move |worker: &mut Router| {
                let result = Box::new(work(worker));
                worker.parking.finish(home, (task, number, result));
            }));
        })
        .await;
        self.until(|steps| {
            let mut asked = steps.0.asked.borrow_mut();
            if !matches!(asked.get(number), Some(Asked::Made(_))) {
                return None;
            }
            let Asked::Made(result) = asked.remove(number) else { return None };
            result.downcast().ok().map(|result| *result)
        })
        .await
    }

    /// Hands work to the event loop, and returns its reply.
    pub(super) async fn on_loop(&self, later: Later) -> Answer {
        let number = self.0.asked.borrow_mut().insert(Asked::Open(None));
        self.with(move |router, task| router.for_later.push((Asker::Task { task, number }, later))).await;
        self.reply(Number(number)).await
    }

    /// Whether there is a reply that was not taken yet.
    pub(super) fn has_replies(&self) -> bool {
        !self.0.answered.borrow().is_empty()
    }

    /// Runs a request where it must, and returns what came of it.
    pub(super) async fn run(&self, step: impl Into<Step>) -> Answer {
        let number = self.send(step).await;
        self.reply(number).await
    }

    /// Sends requests at the same time.
    pub(super) async fn send_all(&self, steps: Vec<Step>) -> Vec<Number> {
        let numbers: Vec<usize> =
            steps.iter().map(|_| self.0.asked.borrow_mut().insert(Asked::Open(None))).collect();
        let sent = numbers.clone();
        self.with(move |router, task| {
            for (number, step) in sent.into_iter().zip(steps) {
                router.submit_step(Asker::Task { task, number }, step);
            }
        })
        .await;
        numbers.into_iter().map(Number).collect()
    }

    /// Runs requests at the same time, and returns what came of each.
    pub(super) async fn run_all(&self, steps: Vec<Step>) -> Vec<Answer> {
        let mut answers = Vec::with_capacity(steps.len());
        for number in self.send_all(steps).await {
            answers.push(self.reply(number).await);
        }
        answers
    }

    /// Runs a request that only reads: see [`Steps::read_all`].
    pub(super) async fn read(&self, step: impl Into<Step>) -> Result<Answer, Ending> {
        let answers = self.read_all(vec![step.into()]).await?;
        Ok(answers.into_iter().next().unwrap_or_default())
    }

    /// Runs requests that only read, and never answer null, some of them at the same time. They are given up if the wait
    /// of the task is to end before all have a reply; but if only its time is over, what can be had at once still counts.
    pub(super) async fn read_all(&self, steps: Vec<Step>) -> Result<Vec<Answer>, Ending> {
        let mut answers = Vec::with_capacity(steps.len());
        let mut steps = steps.into_iter().peekable();
        while steps.peek().is_some() {
            for number in self.send_all(steps.by_ref().take(READS).collect()).await {
                let answer = match self.reply_or_ending(number).await {
                    Ok(answer) => answer,
                    Err(ending) => {
                        self.end(&[number], ending).await;
                        self.reply(number).await
                    }
                };
                if is_null(&answer.reply) {
                    return Err(self.ending().unwrap_or(Ending::TimedOut));
                }
                answers.push(answer);
            }
        }
        Ok(answers)
    }

    /// Runs a request. Once the wait of the task is to end, it waits for its shard no more.
    pub(super) async fn attempt(&self, step: impl Into<Step>) -> Answer {
        let number = self.send(step).await;
        match self.reply_or_ending(number).await {
            Ok(answer) => answer,
            Err(ending) => {
                self.end(&[number], ending).await;
                self.reply(number).await
            }
        }
    }

    /// Waits for the reply to a request, or for the end of the task's wait.
    async fn reply_or_ending(&self, number: Number) -> Result<Answer, Ending> {
        let ending = |steps: &Self| steps.ending().map(Err);
        self.until(|steps| steps.take_reply(number).map(Ok).or_else(|| ending(steps))).await
    }

    /// The request, if it has no reply yet.
    fn id_of(&self, number: Number) -> Option<PendingId> {
        match self.0.asked.borrow().get(number.0) {
            Some(Asked::Open(id)) => *id,
            _ => None,
        }
    }

    /// Ends the wait of requests.
    pub(super) async fn end(&self, numbers: &[Number], ending: Ending) {
        let ids: Vec<PendingId> = numbers.iter().filter_map(|number| self.id_of(*number)).collect();
        self.with(move |router, _| ids.into_iter().for_each(|id| router.end(id, ending))).await;
    }

    /// Needs the reply to a request no more.
    pub(super) async fn give_up(&self, number: Number) {
        let asked = self.0.asked.borrow_mut().try_remove(number.0);
        self.forget_taken();
        if let Some(Asked::Open(Some(id))) = asked {
            self.with(move |router, _| router.give_up(id)).await;
        }
    }

    /// How the wait of the task is to end, if it is.
    pub(super) fn ending(&self) -> Option<Ending> {
        self.0.ending.get()
    }

    /// Waits until one of several things is there.
    pub(super) async fn until<R>(&self, mut is_there: impl FnMut(&Self) -> Option<R>) -> R {
        poll_fn(|_| is_there(self).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Makes the task run to its end even if its client disconnects.
    pub(super) fn outlive_client(&self) {
        self.0.outlives_client.set(true);
    }

    /// Lets the loop do other things first.
    pub(super) async fn turn(&self) {
        self.0.may_go_on.set(false);
        self.with(|router, task| router.turns.push_back(task)).await;
        self.until(|steps| steps.0.may_go_on.get().then_some(())).await;
    }

    /// Tells whoever asked that the task waits for data.
    pub(super) async fn tell_that_it_waits(&self) {
        self.with(|router, task| {
            if let Some(pending) = router.pending.get(task) {
                router.tell_that_it_waits(pending.asker, true, None);
            }
        })
        .await;
    }
}

impl Router {
    /// Has a request done by a function of several steps.
    pub(super) fn begin<F: Future<Output = Answer> + 'static>(
        &mut self,
        id: PendingId,
        follows: Follows,
        work: impl FnOnce(Steps, Arc<Owned>) -> F,
    ) {
        let Some(pending) = self.pending.get(id) else { return };
        if self.pending.tasks >= TASKS_LIMIT {
            let error = CommandError::other("ERR too many requests over several nodes are under way");
            return self.finish(id, error.into());
        }
        let desk = Rc::new(Desk { ending: Cell::new(pending.ending), ..Desk::default() });
        let run = Box::pin(work(Steps(Rc::clone(&desk)), Arc::clone(&pending.request)));
        self.set_state(id, State::Task(Task { run: Some(run), desk, follows }));
        self.wake(id);
    }

    /// Sends a request of a task to where it is to run.
    fn submit_step(&mut self, asker: Asker, step: Step) {
        let Asker::Task { task, number } = asker else { return };
        let request = Arc::new(step.request);
        let view = request.as_request();
        let mut stay = self.new_stay(&view);
        if let Some(parent) = self.pending.get(task).filter(|_| view.waits) {
            stay = stay.of(parent.stay);
        }
        if step.last_look {
            stay = stay.for_last_look(self.now.boot);
        }
        let keys = self.keys(view.command, view.args);
        let place = step.to.map_or_else(|| self.place(&view, &keys), Place::Peer);
        let id = self.add(asker, Arc::clone(&request), &keys, stay);
        if let Some(pending) = self.pending.get_mut(id) {
            pending.to = step.to;
        }
        if let Some(State::Task(Task { desk, .. })) = self.pending.get(task).map(|pending| &pending.state)
            && let Some(asked) = desk.asked.borrow_mut().get_mut(number)
        {
            *asked = Asked::Open(Some(id));
        }
        self.go(id, &view, &keys, place);
    }

    /// Passes a reply to the task that has asked.
    pub(super) fn answer_task(&mut self, task: PendingId, number: usize, answer: Answer) {
        self.note_gathered(task, answer.reply.capacity());
        let Some(State::Task(Task { desk, .. })) = self.pending.get(task).map(|pending| &pending.state)
        else {
            return;
        };
        if let Some(asked) = desk.asked.borrow_mut().get_mut(number) {
            *asked = Asked::Answered(answer);
            desk.answered.borrow_mut().push_back(number);
        }
        self.wake(task);
    }

    /// Passes what a worker has made to the task that needs it.
    pub(super) fn finish_work(&mut self, task: PendingId, number: usize, result: Box<dyn Any + Send>) {
        let Some(State::Task(Task { desk, .. })) = self.pending.get(task).map(|pending| &pending.state)
        else {
            return;
        };
        if let Some(asked) = desk.asked.borrow_mut().get_mut(number) {
            *asked = Asked::Made(result);
        }
        self.wake(task);
    }

    /// Tells a task how its wait is to end.
    pub(super) fn end_task(&mut self, id: PendingId, ending: Ending) {
        if let Some(State::Task(task)) = self.pending.get(id).map(|pending| &pending.state) {
            task.desk.ending.set(Some(ending));
            self.wake(id);
        }
    }

    /// Gives up what a task has asked for and does not need any more.
    pub(super) fn give_up_parts(&mut self, task: &Task) {
        let asked = std::mem::take(&mut *task.desk.asked.borrow_mut());
        for (_, asked) in asked {
            if let Asked::Open(Some(id)) = asked {
                self.give_up(id);
            }
        }
    }

    /// Lets the task go on whose turn it is. Returns whether there are others.
    pub fn walk_on(&mut self) -> bool {
        if let Some(id) = self.turns.pop_front()
            && let Some(State::Task(task)) = self.pending.get(id).map(|pending| &pending.state)
        {
            task.desk.may_go_on.set(true);
            self.wake(id);
        }
        self.is_walking()
    }

    /// Whether tasks wait for their turn.
    pub fn is_walking(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Lets a task go on: at once, or behind those that run.
    pub(super) fn wake(&mut self, id: PendingId) {
        if self.awake.back() != Some(&id) {
            self.awake.push_back(id);
        }
        // Tasks of many steps are no deep recursion.
        if std::mem::replace(&mut self.runs_tasks, true) {
            return;
        }
        while let Some(id) = self.awake.pop_front() {
            self.run_task(id);
        }
        self.runs_tasks = false;
    }

    fn run_task(&mut self, id: PendingId) {
        let Some(task) = self.task_mut(id) else { return };
        let (Some(mut run), desk) = (task.run.take(), Rc::clone(&task.desk)) else { return };
        let mut cx = Context::from_waker(Waker::noop());
        loop {
            if let Poll::Ready(answer) = run.as_mut().poll(&mut cx) {
                return self.finish(id, answer);
            }
            let wish = desk.wish.take();
            match wish {
                Some(wish) => wish(self, id),
                None => break,
            }
        }
        // Nobody but the task itself ends it while it runs.
        if let Some(task) = self.task_mut(id).filter(|task| Rc::ptr_eq(&task.desk, &desk)) {
            task.run = Some(run);
        }
    }

    fn task_mut(&mut self, id: PendingId) -> Option<&mut Task> {
        match &mut self.pending.get_mut(id)?.state {
            State::Task(task) => Some(task),
            _ => None,
        }
    }
}
