//! Checks the calls on one key for linearizability.
//!
//! Each change creates a state with a number of its own, whose parent is the state that it read. The calls
//! are linearizable if the results of all that have resolved lie on one path of that tree, and if each has
//! read a state at or below the last result before its invocation.

/// Number of a state; 0 is the key before its first write.
pub type State = usize;

struct Node {
    parent: State,
    depth: usize,
    /// The token of the last fenced change on the path to this state.
    token: u64,
}

pub struct Register {
    states: Vec<Node>,
    /// The deepest result of a call that has resolved.
    pub head: State,
}

impl Register {
    pub fn new() -> Register {
        Register { states: vec![Node { parent: 0, depth: 0, token: 0 }], head: 0 }
    }

    /// The state that a change makes of `read`. `token` is that of its fence.
    pub fn change(&mut self, read: State, token: Option<u64>) -> State {
        let Node { depth, token: before, .. } = self.states[read];
        self.states.push(Node { parent: read, depth: depth + 1, token: token.unwrap_or(before) });
        self.states.len() - 1
    }

    /// Whether `state` is `earlier` or results from it.
    pub fn includes(&self, mut state: State, earlier: State) -> bool {
        while self.states[state].depth > self.states[earlier].depth {
            state = self.states[state].parent;
        }
        state == earlier
    }

    /// A call has resolved with `result`, which is `read` if it changed nothing. `head` is [`Register::head`]
    /// at its invocation.
    pub fn resolve(&mut self, head: State, read: State, result: State) -> Result<(), String> {
        if !self.includes(read, head) {
            return Err(format!("stale read: state {read} lacks state {head}, confirmed before the call"));
        }
        if self.includes(self.head, result) {
            return Ok(());
        }
        if !self.includes(result, self.head) {
            return Err(format!("lost update: states {result} and {} were both confirmed", self.head));
        }
        let mut state = result;
        while state != self.head {
            let Node { parent, token, .. } = self.states[state];
            if token < self.states[parent].token {
                return Err(format!("fence: state {state} overwrote state {parent} of a later holder"));
            }
            state = parent;
        }
        self.head = result;
        Ok(())
    }
}
