//! Runs the rounds of node 0 against described networks.

use super::*;

fn id(number: usize) -> NodeId {
    NodeId::new(&format!("d{number:02}")).unwrap()
}

fn number(at: &NodeAddr) -> usize {
    at.node.as_str()[1..].parse().unwrap()
}

#[derive(Default)]
struct Network {
    reachability: Reachability,
    nodes: BTreeMap<NodeId, String>,
    suspects: BTreeSet<NodeId>,
    broken: Vec<(usize, usize)>,
    /// The peers that respond slowly, and how many handshakes with each are lost.
    slow: BTreeMap<usize, usize>,
    /// The results of the races in each measurement.
    races: Vec<Race>,
}

impl Network {
    fn of(count: usize) -> Self {
        Self { nodes: (0..count).map(|n| (id(n), format!("h:{n}"))).collect(), ..Self::default() }
    }

    fn run(&self, rounds: u64) {
        for _ in 0..rounds {
            let checks = self.reachability.begin_round(&id(0), &self.nodes, &self.suspects);
            self.reachability.end_round(checks.into_iter().map(|check| self.execute(check)).collect());
        }
    }

    fn execute(&self, Check { peer, relays, measures_loss }: Check) -> Checked {
        let (to, works) = (number(&peer), |from, to| !self.broken.contains(&(from, to)));
        let direct = match works(0, to) {
            false => Probe::Failed("no response".to_owned()),
            true if self.slow.contains_key(&to) => Probe::Slow,
            true => Probe::Prompt,
        };
        let relay = relays.into_iter().find(|relay| works(0, number(relay)) && works(number(relay), to));
        Checked {
            peer,
            direct,
            relay,
            races: self.races.clone(),
            lost: measures_loss.then(|| self.slow.get(&to).copied().unwrap_or(0)),
        }
    }

    fn relay_for(&self, to: usize) -> Option<usize> {
        self.reachability.relay_for(&id(to), &self.nodes[&id(to)]).as_ref().map(number)
    }

    fn reports(&self) -> Vec<String> {
        self.reachability.unreachable().iter().map(|one| format!("{}: {}", one.node, one.detail)).collect()
    }
}

#[test]
fn every_node_is_checked_equally_often() {
    for (count, expected) in [(9, SUCCESSORS), (2, 1), (1, 0)] {
        let (network, mut times) = (Network::of(count), vec![0; count]);
        for own in network.nodes.keys() {
            for check in Reachability::default().begin_round(own, &network.nodes, &BTreeSet::new()) {
                assert!(check.peer.node != *own && check.relays.is_empty() && !check.measures_loss);
                times[number(&check.peer)] += 1;
            }
        }
        assert_eq!(times, vec![expected; count]);
    }
}

#[test]
fn unreachable_after_two_failures_until_one_success() {
    let mut network = Network { broken: vec![(0, 1), (2, 1)], ..Network::of(3) };
    network.run(1);
    network.nodes.insert(id(1), "moved:1".to_owned());
    network.run(1);
    assert!(network.reports().is_empty(), "a failure at another address doesn't count");
    network.run(1);
    assert_eq!(network.reports(), ["d01: no response"]);
    assert_eq!(network.reachability.reaches_only(), None);
    network.broken.clear();
    network.run(1);
    assert_eq!((network.reports(), network.relay_for(1)), (vec![], None));
    network.run(WATCHED_ROUNDS);
    assert!(network.reachability.state().links.is_empty());
}

#[test]
fn relay_is_a_node_that_reaches_both_ends_and_is_replaced_when_it_fails() {
    let mut network = Network { broken: vec![(0, 1), (2, 1)], ..Network::of(4) };
    network.run(2);
    assert_eq!(network.reports(), ["d01: no response; requests go through d03"]);
    network.broken = vec![(0, 1), (0, 3)];
    network.run(1);
    assert_eq!(network.relay_for(1), Some(2));
    network.run(3);
    assert_eq!(network.reachability.reaches_only(), None, "a relayed peer counts as reached");
}

#[test]
fn suspect_far_away_in_the_ring_gets_a_relay_in_one_round() {
    let network = Network { broken: vec![(0, 20)], suspects: [id(20)].into(), ..Network::of(40) };
    network.run(1);
    assert!(network.relay_for(20).is_some());
}

#[test]
fn flapping_link_keeps_its_relay_until_it_is_stable() {
    let mut network = Network::of(3);
    for flap in 0..10 {
        network.broken = vec![(0, 1)];
        network.run(1);
        network.broken.clear();
        network.run(3);
        assert_eq!(network.relay_for(1).is_some(), flap >= 2);
    }
    network.run(WATCHED_ROUNDS);
    assert_eq!(network.relay_for(1), None);
}

#[test]
fn packet_loss_is_reported_and_a_busy_peer_is_not() {
    let mut network = Network { slow: [(1, 5), (2, 0)].into(), ..Network::of(3) };
    network.run(2);
    assert!(network.reports().is_empty(), "one measurement is not enough");
    network.run(2);
    assert_eq!(network.reports(), ["d01: the link loses packets; requests go through d02"]);
    assert_eq!(network.reachability.lossy(), [id(1)].into());
    assert!(!network.reachability.may_relay_to(&NodeAddr { node: id(1), addr: "h:1".to_owned() }));
    network.slow.clear();
    network.run(CLEAN_ROUNDS);
    assert_eq!((network.reports(), network.relay_for(1)), (vec![], None));
}

#[test]
fn node_is_cut_off_only_if_it_misses_most_of_the_ring() {
    for count in [7, 12, 40] {
        let dead_successors = (0..count).flat_map(|from| (1..=3).map(move |to| (from, to)));
        let mut network = Network { broken: dead_successors.collect(), ..Network::of(count) };
        for _ in 0..5 {
            network.run(1);
            assert_eq!(network.reachability.reaches_only(), None);
        }
        network.broken = (1..count).map(|to| (0, to)).collect();
        network.run(2);
        assert_eq!(network.reachability.reaches_only(), Some(BTreeSet::new()));
    }
}

#[test]
fn loss_behind_a_proxy_shows_in_overtaken_probes() {
    let network = Network { slow: [(1, 0)].into(), races: vec![Race::Lost; 2], ..Network::of(3) };
    network.run(2);
    assert!(network.reports().is_empty());
    network.run(1);
    assert_eq!(network.reports(), ["d01: the link loses packets; requests go through d02"]);
}

#[test]
fn inconclusive_races_do_not_delay_the_detection_of_loss() {
    use Race::{Level, Lost, Won};
    let mut network = Network { slow: [(1, 0)].into(), ..Network::of(3) };
    network.run(1);
    // A first probe has to connect, a busy relay is late, and a lossy link wins some races.
    for races in [&[Won][..], &[Lost, Level, Lost], &[Level, Level], &[Lost, Won], &[Lost, Lost]] {
        assert!(network.reports().is_empty());
        network.races = races.to_vec();
        network.run(1);
    }
    assert_eq!(network.reports(), ["d01: the link loses packets; requests go through d02"]);
}

#[test]
fn busy_peer_that_loses_some_races_is_not_reported() {
    for others in [vec![Race::Level; 7], vec![Race::Won; 2]] {
        let races = [vec![Race::Lost], others].concat();
        let network = Network { slow: [(1, 0)].into(), races, ..Network::of(3) };
        network.run(100);
        assert!(network.reports().is_empty());
    }
}

#[test]
fn repaired_link_is_trusted_at_once() {
    let mut network = Network { broken: vec![(0, 1)], ..Network::of(3) };
    network.run(30);
    network.broken.clear();
    network.run(1);
    assert!(network.reports().is_empty() && network.reachability.lossy().is_empty());
}
