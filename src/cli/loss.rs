//! The report of `ringfort cluster recover` on the data that is gone.

use ringfort_cluster::events::utc;

use super::client::Client;
use crate::control::loss::Loss;

/// Asks the node what a recovery would lose.
pub(super) fn ask(client: &mut Client) -> Result<Loss, String> {
    let text = client.call(&["RINGFORT", "LOSS"])?;
    serde_json::from_str(&text).map_err(|error| format!("the node's answer cannot be read: {error}"))
}

/// The loss in words, one sentence on each line.
pub(super) fn text(loss: &Loss) -> String {
    let Loss { shards, in_sync, behind, in_snapshot, snapshot_time_ms, lost, keys_kept, keys_lost } = *loss;
    let mut lines = vec![match (lost, keys_lost) {
        (0, _) => format!("No shard is lost: this node has all {shards}, with {keys_kept} keys."),
        (_, None) => {
            format!("All data is gone: this node has none of the {shards} shards. They will start empty.")
        }
        (_, Some(keys)) => format!(
            "{lost} of {shards} shards are gone ({:.1} % of the slots, about {keys} keys) and will start empty. This node \
             keeps {keys_kept} keys.",
            100.0 * lost as f64 / shards as f64
        ),
    }];
    if in_sync > 0 {
        lines.push(format!(
            "{in_sync} shards were in sync. They lack any writes that the other nodes accepted without this one."
        ));
    }
    if behind > 0 {
        lines.push(format!(
            "{behind} shards come from replicas that had fallen behind, and lack recent writes."
        ));
    }
    if let Some(time) = snapshot_time_ms {
        lines.push(format!(
            "{in_snapshot} shards come from a snapshot of {}, and lack all later writes.",
            utc(time)
        ));
    }
    lines.join("\n")
}
