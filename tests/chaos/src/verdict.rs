//! Evaluates a run: counts what happened, and reports every failure that is not allowed. Pure.

use std::collections::BTreeMap;

use serde::Serialize;
use weft_histories::account::{Account, CallOutcome};
use weft_histories::linear::{Refused, check};

use crate::load::Request;
use crate::operators::Histories;
use crate::world::Seen;

/// Longest time from a kill until the other ends of the process's connections notice it. On a busy machine, the kernel
/// closes these late.
const NOTICED_WITHIN_S: f64 = 1.0;

/// Everything that was observed in a run.
#[derive(Debug)]
pub(crate) struct Evidence {
    /// Number of requests that the load should have sent.
    pub(crate) wanted: usize,
    /// Requests that ended.
    pub(crate) requests: Vec<Request>,
    /// Effects of the faults, and counters of the processes.
    pub(crate) seen: Seen,
    /// Histories of the operators' calls, with the final state of the members; `None` if there were no operators.
    pub(crate) histories: Option<Histories>,
    /// Nodes and engines that are missing from the final roster.
    pub(crate) lacking: Vec<String>,
    /// Cleared blocks that nodes have in the end.
    pub(crate) returned: Vec<String>,
    /// Processes that ended by themselves, with the faults at that time.
    pub(crate) ended: Vec<String>,
}

/// Result of a run.
#[derive(Debug, Default, Serialize)]
pub struct Verdict {
    /// Descriptions of what failed; empty if all checks passed.
    pub failures: Vec<String>,
    /// Requests that were answered.
    pub answered: usize,
    /// Requests that were lost because the router or engine that was answering them was killed.
    pub lost: usize,
    /// Other requests that were not answered, by reason.
    pub failed: BTreeMap<String, usize>,
    /// Loaded blocks with wrong bytes.
    pub wrong_blocks: u64,
    /// Failed system calls of disk tiers during disk faults.
    pub disk_errors: u64,
    /// Blocks that disk tiers found corrupt during bit rot, and did not serve.
    pub rotten_blocks: u64,
    /// Connections by the protocol version that both ends used, as counted by the final processes. There are two
    /// versions, as every run has processes of this release and of the next.
    pub handshakes: BTreeMap<u16, u64>,
    /// KV bytes that were loaded for answered requests, each of which was compared.
    pub verified_bytes: u64,
    /// Number of calls by operators.
    pub calls: usize,
    /// Calls that were not answered in time.
    pub unanswered_calls: usize,
    /// Tenants whose history is consistent: some order of the calls explains all answers and the final state of every
    /// member.
    pub explained: usize,
    /// Tenants whose history has too many possible orders to check.
    pub undecided: usize,
}

impl Verdict {
    /// Evaluates the evidence.
    #[must_use]
    pub(crate) fn of(evidence: &Evidence) -> Self {
        let Seen { deaths, wrong_blocks, disk_errors, rotten_blocks, handshakes } = &evidence.seen;
        let mut verdict = Self {
            wrong_blocks: *wrong_blocks,
            disk_errors: *disk_errors,
            rotten_blocks: *rotten_blocks,
            handshakes: handshakes.clone(),
            ..Self::default()
        };
        let died_with = |request: &Request| {
            let under_way = request.due_unix_s - NOTICED_WITHIN_S..request.due_unix_s + request.ended_s;
            deaths.iter().any(|death| under_way.contains(death))
        };
        for request in &evidence.requests {
            match &request.failure {
                None => {
                    verdict.answered += 1;
                    verdict.verified_bytes += request.verified_bytes;
                }
                Some(_) if died_with(request) => verdict.lost += 1,
                Some(reason) => *verdict.failed.entry(reason.clone()).or_default() += 1,
            }
        }
        for (reason, count) in verdict.failed.clone() {
            verdict.failures.push(format!("{count} requests failed: {reason}"));
        }
        let ended = evidence.requests.len();
        if ended < evidence.wanted {
            verdict.failures.push(format!("{} requests were never ended", evidence.wanted - ended));
        }
        if *wrong_blocks > 0 {
            verdict.failures.push(format!("{wrong_blocks} loaded blocks had wrong bytes"));
        }
        if verdict.verified_bytes == 0 {
            verdict.failures.push("nothing was loaded: no byte was compared".to_owned());
        }
        if let Some(histories) = &evidence.histories {
            verdict.judge(histories);
        }
        verdict.failures.extend(evidence.lacking.iter().map(|name| format!("{name} is not in the roster in the end")));
        verdict.failures.extend(evidence.returned.iter().cloned());
        verdict.failures.extend(evidence.ended.iter().map(|what| format!("ended by itself: {what}")));
        verdict
    }

    fn judge(&mut self, histories: &Histories) {
        for (tenant, history) in histories {
            let read = |answer: &CallOutcome| matches!(answer, CallOutcome::Tenant(_) | CallOutcome::Leases(_));
            let asked = history.iter().filter(|timed| !read(&timed.call.answer));
            self.calls += asked.clone().count();
            self.unanswered_calls += asked.filter(|timed| timed.ended.is_none()).count();
            match check::<Account>(Account::default(), history) {
                Ok(()) => self.explained += 1,
                Err(Refused::Undecided) => self.undecided += 1,
                Err(refused) => self.failures.push(format!("{tenant}: {refused:?}")),
            }
        }
        // Fail if most histories could not be checked: the others prove little.
        if self.explained == 0 || self.undecided > self.explained {
            self.failures.push(format!(
                "of {} histories of operators {} could be decided",
                histories.len(),
                histories.len() - self.undecided
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_histories::account::{Action, Call, Settings, Tenant};
    use weft_histories::linear::Timed;
    use weft_types::LogTime;

    use super::*;

    fn request(failure: Option<&str>) -> Request {
        Request {
            due_unix_s: 10.0,
            first_token_s: Some(0.1),
            ended_s: 0.2,
            prompt_tokens: 128,
            cached_tokens: 64,
            verified_bytes: 16_384,
            failure: failure.map(str::to_owned),
        }
    }

    fn call(action: Action, answer: CallOutcome, began: u64, ended: u64) -> Timed<Call> {
        Timed { call: Call { action, answer }, began, ended: Some(ended) }
    }

    /// A history in which a tenant is created and granted a lease, which `members_with_lease` members have in the end.
    fn evidence(members_with_lease: usize) -> Evidence {
        let settings = Settings { weight: 1, lease_blocks_max: 4 };
        let grant = Action::Grant { tag: 7, shared: 0, ttl: Duration::from_secs(600) };
        let mut history = vec![
            call(Action::Put(settings), CallOutcome::Done, 1, 2),
            call(grant, CallOutcome::Leased(LogTime::from_micros(600_000_000)), 3, 4),
        ];
        for member in 0..3 {
            let tenant = Tenant { settings, keys: [].into() };
            history.push(call(Action::Read, CallOutcome::Tenant(Some(tenant)), 10, 11));
            let leases = if member < members_with_lease { [7].into() } else { [].into() };
            history.push(call(Action::Read, CallOutcome::Leases(leases), 10, 11));
        }
        Evidence {
            wanted: 2,
            requests: vec![request(None), request(None)],
            seen: Seen::default(),
            histories: Some([("a".parse().unwrap(), history)].into()),
            lacking: vec![],
            returned: vec![],
            ended: vec![],
        }
    }

    #[test]
    fn a_run_without_violations_has_no_failures() {
        let verdict = Verdict::of(&evidence(3));
        assert_eq!(verdict.failures, Vec::<String>::new());
        assert_eq!((verdict.answered, verdict.calls, verdict.explained), (2, 2, 1));
        assert_eq!(verdict.verified_bytes, 2 * 16_384);
    }

    #[test]
    fn a_lease_that_one_member_has_lost_is_a_failure() {
        let failures = Verdict::of(&evidence(2)).failures;
        assert!(failures.iter().any(|failure| failure.contains("no order explains it")), "{failures:?}");
    }

    #[test]
    fn only_requests_that_a_killed_process_was_answering_may_be_lost() {
        // The request was due at 10 s, and ended 0.2 s later.
        let of = |death: f64| {
            let seen = Seen { deaths: vec![death], ..Seen::default() };
            let requests = vec![request(None), request(Some("answer broke off"))];
            let verdict = Verdict::of(&Evidence { seen, requests, ..evidence(3) });
            (verdict.lost, verdict.failures.len())
        };
        assert_eq!([of(10.1), of(10.3), of(9.5), of(8.5)], [(1, 0), (0, 1), (1, 0), (0, 1)]);
    }

    #[test]
    fn every_violation_is_reported() {
        let good = || evidence(3);
        let cases = [
            (Evidence { wanted: 3, ..good() }, "1 requests were never ended"),
            (
                Evidence { seen: Seen { wrong_blocks: 2, ..Seen::default() }, ..good() },
                "2 loaded blocks had wrong bytes",
            ),
            (
                Evidence { requests: vec![request(None), request(Some("status 500"))], ..good() },
                "1 requests failed: status",
            ),
            (Evidence { lacking: vec!["node-2".to_owned()], ..good() }, "node-2 is not in the roster"),
            (Evidence { returned: vec!["node-1/disk has".to_owned()], ..good() }, "node-1/disk has"),
            (Evidence { ended: vec!["node-1: exit 1".to_owned()], ..good() }, "ended by itself: node-1"),
            (
                Evidence { histories: Some(Histories::new()), ..good() },
                "of 0 histories of operators 0 could be decided",
            ),
        ];
        for (evidence, expected) in cases {
            let failures = Verdict::of(&evidence).failures;
            assert!(failures.len() == 1 && failures[0].starts_with(expected), "{expected}: {failures:?}");
        }
        let unloaded = Request { verified_bytes: 0, ..request(None) };
        let failures = Verdict::of(&Evidence { requests: vec![unloaded.clone(), unloaded], ..good() }).failures;
        assert_eq!(failures, ["nothing was loaded: no byte was compared"]);
    }
}
