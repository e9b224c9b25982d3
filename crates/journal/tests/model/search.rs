//! Breadth-first search, which finds a shortest counterexample.

use std::{collections::HashSet, fmt::Debug, hash::Hash};

/// A step's description, and the node that takes it.
type Label = (&'static str, usize);

pub(crate) trait Model: Debug {
    type State: Copy;
    type Fault: Debug;

    fn initial(&self) -> Self::State;
    fn steps(&self, steps: &mut Steps<Self::State>);
    /// Takes the steps that need no interleaving, because a delay could only hide a fault.
    fn settle(&self, state: &mut Self::State);
    fn fault(&self, state: &Self::State) -> Option<Self::Fault>;
    /// Identifies a state regardless of the numbering of its nodes.
    fn key(state: Self::State) -> impl Hash + Eq;
}

/// The successors of one state.
pub(crate) struct Steps<S> {
    pub(crate) from: S,
    next: Vec<(Label, S)>,
}

impl<S: Copy> Steps<S> {
    pub(crate) fn add(&mut self, enabled: bool, label: Label, change: impl FnOnce(&mut S)) {
        if enabled {
            let mut state = self.from;
            change(&mut state);
            self.next.push((label, state));
        }
    }
}

/// Visits every reachable state. Stops at the first fault, and prints its trace.
pub(crate) fn search<M: Model>(model: &M) -> Option<M::Fault> {
    let mut steps = Steps { from: model.initial(), next: Vec::new() };
    let mut seen = HashSet::from([M::key(steps.from)]);
    let mut queue = vec![(steps.from, 0, ("", 0))];
    let mut index = 0;
    while let Some(&(state, ..)) = queue.get(index) {
        if let Some(fault) = model.fault(&state) {
            let mut trace = String::new();
            while index > 0 {
                let (_, parent, (action, node)) = queue[index];
                (trace, index) = (format!("\n  node {node} {action}{trace}"), parent);
            }
            println!("{model:?}: {fault:?} after {} states{trace}", seen.len());
            return Some(fault);
        }
        steps.from = state;
        model.steps(&mut steps);
        for (label, mut next) in steps.next.drain(..) {
            model.settle(&mut next);
            if seen.insert(M::key(next)) {
                queue.push((next, index, label));
            }
        }
        index += 1;
    }
    println!("{model:?}: no fault in {} states", seen.len());
    None
}

/// Defines one test for each line of the form `name: model => fault;`.
macro_rules! counterexamples {
    ($($name:ident: $model:expr => $fault:expr;)*) => {$(
        #[test]
        fn $name() {
            assert_eq!($crate::search::search(&$model), Some($fault));
        }
    )*};
}
pub(crate) use counterexamples;
