//! Shares that follow the memory limits of the nodes.

use proptest::prelude::*;
use ringfort_cluster::{Capacity, MemoryLimit};

use crate::{
    model::{Cluster, id, plain},
    placing::loads,
};

const MB: u64 = 1 << 20;

fn limited(bytes: u64) -> Capacity {
    Capacity { limit: MemoryLimit::Bytes(bytes), ..Capacity::default() }
}

/// A new cluster of 256 shards whose nodes have announced these limits.
fn with_limits(replicas: u8, limits: &[u64]) -> Cluster {
    let mut cluster = Cluster::founded(256, replicas, &vec![plain(); limits.len()]);
    for (number, limit) in limits.iter().enumerate() {
        cluster.announce(id(number), limited(*limit), None);
    }
    cluster
}

/// Asserts that the plan gives each node these copies, within the tolerance of 5 %.
#[track_caller]
fn assert_copies(cluster: &Cluster, fair: &[usize]) {
    let (copies, _) = loads(&cluster.plan());
    let planned = Vec::from_iter((0..fair.len()).map(|number| copies.get(&id(number)).copied().unwrap_or(0)));
    let is_near = |(planned, fair): (&usize, &usize)| planned.abs_diff(*fair) <= fair.div_ceil(20);
    assert!(planned.iter().zip(fair).all(is_near), "{planned:?} is not near {fair:?}");
}

#[test]
fn shares_follow_limits_and_their_changes() {
    let mut cluster = with_limits(1, &[20 * MB, 30 * MB, 30 * MB]);
    assert_copies(&cluster, &[128, 192, 192]);
    cluster.adopt(&cluster.plan());
    cluster.announce(id(0), limited(60 * MB), None);
    assert_copies(&cluster, &[256, 128, 128]);
}

#[test]
fn weights_count_if_a_node_was_given_one_or_has_no_limit() {
    assert_copies(&with_limits(0, &[10 * MB, 30 * MB, 0]), &[85; 3]);
    let mut cluster = with_limits(0, &[10 * MB, 30 * MB]);
    cluster.announce(id(0), Capacity { has_weight: true, ..limited(10 * MB) }, None);
    assert_copies(&cluster, &[128; 2]);
    let mut cluster = with_limits(0, &[10 * MB, 30 * MB]);
    cluster.add(&(2, String::new()));
    assert_copies(&cluster, &[64, 64, 128]);
}

#[test]
fn a_witness_and_a_draining_node_do_not_turn_shares_by_limit_off() {
    let mut cluster = with_limits(0, &[10 * MB, 30 * MB, 0]);
    cluster.drain(id(2), true);
    let witness = cluster.add(&(0, String::new()));
    cluster.announce(witness, Capacity { has_weight: true, ..limited(0) }, None);
    assert_copies(&cluster, &[64, 192, 0, 0]);
}

#[test]
fn a_node_that_has_not_announced_its_limit_counts_as_the_smallest() {
    let mut cluster = with_limits(0, &[10 * MB, 20 * MB]);
    cluster.add(&plain());
    assert_copies(&cluster, &[64, 128, 64]);
}

#[test]
fn a_new_default_changes_all_limits_at_once() {
    let mut cluster = with_limits(1, &[0; 3]);
    cluster.adopt(&cluster.plan());
    for bytes in [20 * MB, 80 * MB] {
        cluster.announce(id(0), limited(bytes), Some(MemoryLimit::Bytes(bytes)));
        assert!(cluster.has_arrived(&cluster.plan()));
    }
}

#[test]
fn tiny_nodes_beside_a_huge_one_keep_their_proportion() {
    assert_copies(&with_limits(1, &[1 << 50, 10 * MB, 30 * MB]), &[256, 64, 192]);
    assert_copies(&with_limits(1, &[1, 1, u64::MAX]), &[128, 128, 256]);
    assert_copies(&with_limits(1, &[1, 64 * MB, 64 * MB]), &[1, 256, 255]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn equal_and_nearly_equal_limits_place_as_equal_weights_do(
        replicas in 0..3u8, limit in 1..1u64 << 50, less in prop::collection::vec(0..=20u64, 2..8)
    ) {
        let limits = Vec::from_iter(less.iter().map(|per_mille| limit - limit / 1_000 * per_mille));
        let by_weight = Cluster::founded(256, replicas, &vec![plain(); limits.len()]);
        prop_assert_eq!(with_limits(replicas, &limits).plan(), by_weight.plan());
    }

    #[test]
    fn any_limits_give_every_shard_its_copies_and_a_stable_placement(
        replicas in 0..3u8, bits in prop::collection::vec(0..=50u32, 1..8)
    ) {
        let mut cluster = with_limits(replicas, &Vec::from_iter(bits.iter().map(|bits| 1 << bits)));
        let (plan, copies) = (cluster.plan(), bits.len().min(1 + usize::from(replicas)));
        prop_assert!(plan.iter().all(|shard| shard.primary.is_some() && shard.nodes().count() == copies));
        cluster.adopt(&plan);
        prop_assert!(cluster.has_arrived(&cluster.plan()));
    }
}
