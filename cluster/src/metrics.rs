//! All metrics of the cluster package: one table with their names, units and descriptions.

use std::sync::LazyLock;

use metrics::{Counter, Gauge, Histogram, Unit};

/// Declares all metrics of this package and the function [`describe`]. A metric of the whole node becomes a static
/// variable. A metric of each partition becomes a function with the number of the partition as its argument.
macro_rules! table {
    (
        histograms { $($histogram:ident = $h_name:literal, $h_unit:ident, $h_help:literal;)* }
        counters { $($counter:ident = $c_name:literal, $c_help:literal;)* }
        gauges { $($gauge:ident = $g_name:literal, $g_unit:ident, $g_help:literal;)* }
        partition_gauges { $($function:ident = $p_name:literal, $p_unit:ident, $p_help:literal;)* }
    ) => {
        $(#[doc = $h_help] pub(crate) static $histogram: LazyLock<Histogram> =
            LazyLock::new(|| metrics::histogram!($h_name));)*
        $(#[doc = $c_help] pub(crate) static $counter: LazyLock<Counter> =
            LazyLock::new(|| metrics::counter!($c_name));)*
        $(#[doc = $g_help] pub(crate) static $gauge: LazyLock<Gauge> =
            LazyLock::new(|| metrics::gauge!($g_name));)*
        $(#[doc = $p_help] pub(crate) fn $function(group: u32) -> Gauge {
            metrics::gauge!($p_name, "partition" => group.to_string())
        })*

        /// Registers the descriptions of all metrics in this package. The application must install its metrics recorder
        /// before this call and before it starts a node. Otherwise the metrics are lost.
        pub fn describe() {
            $(metrics::describe_histogram!($h_name, Unit::$h_unit, $h_help);)*
            $(metrics::describe_counter!($c_name, $c_help);)*
            // An alert sees the first increase of a counter only if it has had the value 0.
            $($counter.increment(0);)*
            $(metrics::describe_gauge!($g_name, Unit::$g_unit, $g_help);)*
            $(metrics::describe_gauge!($p_name, Unit::$p_unit, $p_help);)*
        }
    };
}

table! {
    histograms {
        FLUSH_SECONDS = "durahub_log_flush_seconds", Seconds,
            "Duration of one log sync. All partitions share it";
        FLUSH_RECORDS = "durahub_log_flush_records", Count,
            "Records written per log flush";
        FLUSH_BYTES = "durahub_log_flush_bytes", Bytes,
            "Bytes written per log flush";
        BATCH_COMMANDS = "durahub_proposal_batch_commands", Count,
            "Number of commands in one log entry";
    }
    counters {
        FAILED_MOVES = "durahub_store_failed_moves_total",
            "Compactions of the database and moves to cold files that have failed";
        FAILED_MERGES = "durahub_store_failed_merges_total",
            "Steps of merges of cold files that have failed";
    }
    gauges {
        QUEUE_DEPTH = "durahub_log_queue_depth", Count,
            "Log writes that were waiting when the last flush round began";
        PENDING_DELETIONS = "durahub_log_pending_deletions", Count,
            "Purged log entries that waited for deletion after the last purge";
        CLOCK_SKEW = "durahub_clock_skew_seconds", Seconds,
            "Time by which the clock of this node is ahead of most other nodes, negative if it is behind";
        SLOW_NODE = "durahub_slow_node_id", Count,
            "Id of the node that leads no partitions because it was far slower than its peers, or 0";
        SIZE_ON_DISK = "durahub_store_size_bytes", Bytes,
            "Size of the files of the database and of the log";
        COLD_BYTES = "durahub_store_cold_bytes", Bytes,
            "Size of the files of the cold rows";
        DEAD_BYTES = "durahub_store_cold_dead_bytes", Bytes,
            "Size of the deleted and replaced rows in the cold files, before compression. Merges drop them";
        MOVES_WAITING = "durahub_store_moves_waiting", Count,
            "1 while the rows of an upgraded node stay in its database, because a rollback is still possible";
        DAMAGED_PARTITIONS = "durahub_store_damaged_partitions", Count,
            "Partitions whose replica on this node runs although some of its cold rows are damaged";
        ROW_BYTES = "durahub_store_row_bytes", Bytes,
            "Size of the live rows. After a compaction, their files are about twice as large, except for cold rows";
        STORE_MEMORY = "durahub_store_memory_bytes", Bytes,
            "Estimated memory that the stored rows need beside the cache";
        RESERVE_BYTES = "durahub_store_reserve_bytes", Bytes,
            "Disk space that the node has reserved for a start and for a compaction";
    }
    partition_gauges {
        log_tail_bytes = "durahub_log_tail_bytes", Bytes,
            "Size of the log entries of a partition that are kept in memory";
        apply_lag = "durahub_apply_lag_entries", Count,
            "Log entries of a partition that are not applied yet";
        quarantined = "durahub_replica_quarantined", Count,
            "1 if this replica was stopped because its state differs from most other replicas";
        leader_term = "durahub_leader_term", Count,
            "Term in which this node leads the partition, 0 if it does not lead or has no quorum";
    }
}

/// Sets the gauges of a partition to 0 after its replica was removed from this node. Otherwise, the gauges would keep
/// their last values.
pub(crate) fn reset_replica_gauges(group: u32) {
    for gauge in [log_tail_bytes(group), apply_lag(group), quarantined(group)] {
        gauge.set(0.0);
    }
}
