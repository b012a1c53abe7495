//! What peers have said of their vacancies, and which of them gets the next blocks.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rand::seq::SliceRandom;
use tokio::time::Instant;
use weft_store::Vacancy;
use weft_types::{ContractId, NodeId, NodeSpec};

/// Time after which a peer without a vacancy is asked again.
const ASKED_EVERY: Duration = Duration::from_secs(5);

/// The last answer of each peer, for each contract.
#[derive(Debug, Default)]
pub(super) struct Lenders {
    answers: HashMap<(NodeId, ContractId), Answer>,
}

#[derive(Debug)]
struct Answer {
    node: NodeSpec,
    vacancy: Vacancy,
    at: Instant,
    /// It gets no blocks before.
    rests_until: Instant,
}

impl Lenders {
    /// Records what a peer has said. It gets no blocks for the time of `rest`.
    pub(super) fn record(&mut self, node: &NodeSpec, contract: ContractId, vacancy: Vacancy, rest: Duration) {
        let at = Instant::now();
        let answer = Answer { node: node.clone(), vacancy, at, rests_until: at + rest };
        self.answers.insert((node.id.clone(), contract), answer);
    }

    /// Gives a peer no blocks for a while.
    pub(super) fn rest(&mut self, node: &NodeId, contract: ContractId, rest: Duration) {
        if let Some(answer) = self.answers.get_mut(&(node.clone(), contract)) {
            answer.rests_until = Instant::now() + rest;
        }
    }

    /// The lenders of a contract, the best first: those with free slots, then by the age of their oldest guest. So all
    /// evict blocks of about the same age, and a prompt that is spread over several loses its end first.
    pub(super) fn of(&self, contract: ContractId) -> Vec<NodeSpec> {
        let now = Instant::now();
        let rank = |answer: &Answer| match answer.vacancy {
            Vacancy::None => None,
            Vacancy::AfterGuests(seconds) => Some((false, Duration::from_secs(seconds.into()) + (now - answer.at))),
            Vacancy::Free => Some((true, now - answer.at)),
        };
        let ready = self.answers.iter().filter(|((_, of), answer)| *of == contract && answer.rests_until <= now);
        let mut ranked: Vec<_> = ready.filter_map(|(_, answer)| Some((rank(answer)?, &answer.node))).collect();
        ranked.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
        ranked.into_iter().map(|(_, node)| node.clone()).collect()
    }

    /// Those of the `listed` peers that are not known to lend, and were not asked lately, the longest unasked first. Forgets
    /// nodes that have left or restarted, and all but these `contracts`.
    pub(super) fn due_for_asking(
        &mut self,
        listed: &[NodeSpec],
        contracts: &[ContractId],
    ) -> Vec<(NodeSpec, ContractId)> {
        let alive: HashSet<_> = listed.iter().map(|node| (&node.id, node.incarnation)).collect();
        self.answers.retain(|(id, contract), answer| {
            contracts.contains(contract) && alive.contains(&(id, answer.node.incarnation))
        });
        let mut due = Vec::new();
        for (node, contract) in listed.iter().flat_map(|node| contracts.iter().map(move |contract| (node, *contract))) {
            match self.answers.get(&(node.id.clone(), contract)) {
                None => due.push((None, node, contract)),
                Some(answer) if answer.vacancy == Vacancy::None && answer.at.elapsed() >= ASKED_EVERY => {
                    due.push((Some(answer.at), node, contract));
                }
                Some(_) => {}
            }
        }
        due.shuffle(&mut rand::rng());
        due.sort_by_key(|(asked, ..)| *asked);
        due.into_iter().map(|(_, node, contract)| (node.clone(), contract)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::time::advance;
    use weft_types::Incarnation;

    use super::*;
    use crate::fixtures::contract;

    fn node(name: &str, incarnation: u64) -> NodeSpec {
        let addr = "127.0.0.1:1".parse().unwrap();
        let id = name.parse().unwrap();
        let incarnation = Incarnation::new(incarnation);
        NodeSpec { id, incarnation, fabric: addr, bulk: addr, capacity: BTreeMap::new(), labels: BTreeMap::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn free_slots_come_first_then_the_oldest_guests_and_refusals_are_repeated_rarely() {
        let contract = contract(1).id();
        let mut nodes = ["full", "young", "old", "free"].map(|name| node(name, 1));
        let mut lenders = Lenders::default();
        assert_eq!(lenders.due_for_asking(&nodes, &[contract]).len(), 4);
        let vacancies = [Vacancy::None, Vacancy::AfterGuests(1), Vacancy::AfterGuests(9), Vacancy::Free];
        for (node, vacancy) in nodes.iter().zip(vacancies) {
            lenders.record(node, contract, vacancy, Duration::ZERO);
        }
        let names = |lenders: &Lenders| Vec::from_iter(lenders.of(contract).iter().map(|node| node.id.to_string()));
        assert_eq!(names(&lenders), ["free", "old", "young"]);
        lenders.rest(&nodes[3].id, contract, ASKED_EVERY);
        assert_eq!((names(&lenders).len(), lenders.due_for_asking(&nodes, &[contract])), (2, Vec::new()));

        advance(ASKED_EVERY).await;
        nodes[2] = node("old", 2);
        assert_eq!(lenders.due_for_asking(&nodes, &[contract]), [2, 0].map(|at| (nodes[at].clone(), contract)));
        assert_eq!(names(&lenders), ["free", "young"]);
    }
}
