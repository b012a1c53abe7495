//! What is wrong at nodes, as actions. `weft doctor` finds the same. Counts do not show what it costs.

use std::collections::{BTreeMap, BTreeSet};

use crate::actions::{Action, SHARE, WRITE_BUDGET};
use crate::conditions::Problem;
use crate::findings::Findings;
use crate::tally::Reason;

/// Most of these actions in a report.
const SHOWN: usize = 5;

/// Those of other kinds than the `chosen` ones, for the models that are reported on.
pub(crate) fn actions(findings: &Findings, chosen: &[Action], is_reported: impl Fn(&String) -> bool) -> Vec<Action> {
    let mut identities = BTreeMap::<_, BTreeSet<_>>::new();
    let mut spent = BTreeSet::new();
    let mut by_remedy = BTreeMap::<_, BTreeSet<_>>::new();
    for conditions in findings.conditions.values() {
        for engine in &conditions.engines {
            for name in engine.names.iter().filter(|name| is_reported(name)) {
                identities.entry(name).or_default().insert(engine.identity);
            }
        }
        if conditions.writes.is_spent {
            spent.insert(format!("{}: the drives' budget of writes is spent", conditions.node));
        }
        for Problem { seen, remedy } in &conditions.problems {
            by_remedy.entry(remedy).or_default().insert(format!("{}: {seen}", conditions.node));
        }
    }
    let apart = identities.iter().filter(|(_, all)| all.len() > 1);
    let apart =
        apart.map(|(model, all)| format!("Engines of {model} are in {} groups that share no blocks", all.len()));
    let raise = "raise `disk.write_budget` as far as the drives are rated, or add drives or host memory";
    let mut actions = Vec::new();
    actions.extend(action(Reason::NotShared.as_str(), &apart.collect(), SHARE));
    actions.extend(action(WRITE_BUDGET, &spent, raise));
    actions.retain(|action| chosen.iter().all(|other| other.kind != action.kind));
    actions.extend(by_remedy.iter().filter_map(|(remedy, seen)| action("doctor", seen, remedy)));
    actions.truncate(SHOWN);
    actions
}

/// One action for all that has the same remedy.
fn action(kind: &str, seen: &BTreeSet<String>, remedy: &str) -> Option<Action> {
    let first = seen.first()?;
    let says = match seen.len() - 1 {
        0 => first.clone(),
        more => format!("{first} (and {more} more)"),
    };
    Some(Action::new(kind, says, remedy))
}
