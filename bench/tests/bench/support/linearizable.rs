//! Checks a history for linearizability: there must be an order of all calls, each between its start and its end, in
//! which every read returns the value that was written last.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use millpond_bench::control::history::{HistoryCall, HistoryOp, HistoryOutcome};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

/// A value that is written and read.
#[derive(Debug, Clone)]
struct Register;

impl Model for Register {
    type State = Option<String>;
    type Op = (HistoryOp, Option<String>);
    type Metadata = ();

    fn init() -> Self::State {
        None
    }

    fn step(state: &Self::State, (op, value): &Self::Op) -> (bool, Self::State) {
        match op {
            HistoryOp::Write => (true, value.clone()),
            HistoryOp::Read => (state == value, state.clone()),
        }
    }
}

/// Checks `calls`. If no order explains them, returns the reason, and the calls up to the first that does not fit.
pub(crate) fn check(calls: &[HistoryCall]) -> Result<(), String> {
    let Err(reason) = find_order(calls) else {
        return Ok(());
    };
    let mut calls = calls.to_vec();
    calls.sort_by_key(|call| call.return_ns);
    let until = |end_ns: u64| -> Vec<_> {
        let has_returned = |call: &HistoryCall| call.return_ns <= end_ns;
        let counts = |call: &&HistoryCall| {
            has_returned(call) || (call.op == HistoryOp::Write && call.call_ns <= end_ns)
        };
        calls.iter().filter(counts).cloned().collect()
    };
    let first = &calls[calls.partition_point(|call| find_order(&until(call.return_ns)).is_ok())];
    let latest = until(first.return_ns).into_iter().rev();
    let latest = latest.filter(|call| call.key == first.key).take(40);
    Err(latest.fold(format!("{reason}: {first:?}"), |text, call| {
        format!("{text}\n{call:?}")
    }))
}

fn find_order(calls: &[HistoryCall]) -> Result<(), String> {
    let read: HashSet<_> = calls
        .iter()
        .filter(|call| call.op == HistoryOp::Read)
        .map(|call| (&call.key, &call.value))
        .collect();
    // A change without an answer matters only if a read has returned its value. Every other one would double the number
    // of orders to try.
    let counts = |call: &&HistoryCall| match call.outcome {
        HistoryOutcome::Ok => true,
        HistoryOutcome::Fail => false,
        HistoryOutcome::Unknown => read.contains(&(&call.key, &call.value)),
    };
    let mut by_key: BTreeMap<&str, Vec<Operation<Register>>> = BTreeMap::new();
    for call in calls.iter().filter(counts) {
        let return_time = match call.outcome {
            // The change may take effect at any later time.
            HistoryOutcome::Unknown => i64::MAX,
            HistoryOutcome::Ok | HistoryOutcome::Fail => call.return_ns.cast_signed(),
        };
        by_key.entry(&call.key).or_default().push(Operation {
            client_id: Some(call.client),
            call_time: call.call_ns.cast_signed(),
            return_time,
            op: (call.op, call.value.clone()),
            metadata: None,
        });
    }
    for (key, calls) in by_key {
        match check_operations_timeout(&calls, Duration::from_secs(60)) {
            CheckResult::Ok => {}
            CheckResult::Illegal => return Err(format!("{key}: no order explains what was read")),
            CheckResult::Unknown => return Err(format!("{key}: it could not be checked in time")),
        }
    }
    Ok(())
}
