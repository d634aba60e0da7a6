//! Trace contexts of SDKs in the W3C format, and the decision which traces are recorded.

use data_encoding::HEXLOWER;
use durahub_proto::wire;
use ring::digest;

/// Id of a trace.
pub(crate) type TraceId = [u8; 16];
/// Id of a span.
pub(crate) type SpanId = [u8; 8];

/// Maximum size of the `tracestate` in a span, in bytes. The W3C standard requires that programs pass on at least this
/// size.
const MAX_STATE_BYTES: usize = 512;

/// Trace and parent of a new span.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanParent {
    pub(crate) trace: TraceId,
    /// Id of the parent span. `None` for the first span of a trace.
    pub(crate) parent: Option<SpanId>,
    /// Whether the trace is recorded. The program that began the trace decides this.
    pub(crate) is_recorded: bool,
    /// The `tracestate` of the trace, unchanged.
    pub(crate) state: String,
}

impl SpanParent {
    /// Reads the text of a `traceparent`. Returns `None` if the text is invalid. That is no error, because the text
    /// comes from another program, and workers receive it unchanged in any case (R6.11).
    #[must_use]
    pub fn parse(text: &str) -> Option<SpanParent> {
        let mut parts = text.split('-');
        let (version, trace) = (hex::<1>(parts.next()?)?, hex(parts.next()?)?);
        let (parent, [flags]) = (hex(parts.next()?)?, hex::<1>(parts.next()?)?);
        // Later versions of the format may have additional parts.
        let is_known = version != [0xff] && (version != [0] || parts.next().is_none());
        let is_real = trace != TraceId::default() && parent != SpanId::default();
        (is_known && is_real).then(|| SpanParent {
            trace,
            parent: Some(parent),
            is_recorded: flags & 1 == 1,
            state: String::new(),
        })
    }

    /// Reads the trace context of a message.
    pub(crate) fn of(context: &wire::TraceContext) -> Option<SpanParent> {
        let mut parent = SpanParent::parse(&context.trace_parent)?;
        // The standard allows dropping a longer `tracestate`, but not shortening it.
        let state =
            context.trace_state.as_ref().filter(|state| state.as_str().len() <= MAX_STATE_BYTES);
        if let Some(state) = state
            && parent.is_recorded
        {
            parent.state = state.as_str().to_owned();
        }
        Some(parent)
    }
}

/// Reads a number of exactly `N` bytes from lower-case hexadecimal digits.
fn hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let is_valid = text.len() == 2 * N && HEXLOWER.decode_mut(text.as_bytes(), &mut bytes).is_ok();
    is_valid.then_some(bytes)
}

/// Decides which of the traces that begin at this server are recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sampling {
    /// A trace is recorded if the last 8 bytes of its id, read as a number, are less than this value.
    below: u128,
}

impl Sampling {
    /// Creates a sampling for a share of the traces: 0 records no traces, 1 records all of them.
    pub(crate) fn new(ratio: f64) -> Sampling {
        // The product is at most 2^64. An `f64` is precise enough for it.
        Sampling { below: (ratio.clamp(0.0, 1.0) * 18_446_744_073_709_551_616.0) as u128 }
    }

    /// Begins a trace with this id.
    pub(crate) fn root(self, trace: TraceId) -> SpanParent {
        let mut end = [0; 8];
        end.copy_from_slice(&trace[8..]);
        let is_recorded = u128::from(u64::from_be_bytes(end)) < self.below;
        SpanParent { trace, parent: None, is_recorded, state: String::new() }
    }
}

/// Returns the trace id for an execution that received no trace context from an SDK. The id is the same on every node.
pub(crate) fn trace_of(hub: u32, instance: &str, execution: &str) -> TraceId {
    let mut text = digest::Context::new(&digest::SHA256);
    text.update(b"durahub trace 1");
    text.update(&hub.to_be_bytes());
    text.update(&(instance.len() as u64).to_be_bytes());
    text.update(instance.as_bytes());
    text.update(execution.as_bytes());
    let mut id = TraceId::default();
    id.copy_from_slice(&text.finish().as_ref()[..16]);
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn contexts_are_read_according_to_the_standard() {
        let context = SpanParent::parse(GOOD).unwrap();
        assert_eq!((context.trace[0], context.trace[15]), (0x0a, 0x9c));
        assert_eq!(context.parent, Some([0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31]));
        assert!(context.is_recorded);
        assert!(!SpanParent::parse(&GOOD.replace("-01", "-00")).unwrap().is_recorded);
        // A later version of the `traceparent` format, with an additional part.
        assert!(SpanParent::parse(&format!("01{}-more", &GOOD[2..])).is_some());
        for bad in [
            String::new(),
            "garbage".into(),
            format!("{GOOD}-more"),
            format!("ff{}", &GOOD[2..]),
            GOOD.to_uppercase(),
            GOOD[..GOOD.len() - 1].into(),
            GOOD.replace("b7ad6b7169203331", "0000000000000000"),
            GOOD.replace("0af7651916cd43dd8448eb211c80319c", "00000000000000000000000000000000"),
            GOOD.replace("b7ad", "ü7a"),
        ] {
            assert_eq!(SpanParent::parse(&bad), None, "{bad:?}");
        }
    }

    #[test]
    fn the_configured_share_of_traces_is_recorded() {
        let recorded = |ratio: f64| {
            let traces = (0..1000).map(|n| trace_of(1, &format!("i{n}"), "e"));
            traces.filter(|trace| Sampling::new(ratio).root(*trace).is_recorded).count()
        };
        assert_eq!((recorded(0.0), recorded(1.0)), (0, 1000));
        assert!((200..300).contains(&recorded(0.25)), "{}", recorded(0.25));
    }

    #[test]
    fn the_trace_id_depends_on_hub_instance_and_execution() {
        let ids = [(1, "a", "b"), (2, "a", "b"), (1, "ab", ""), (1, "", "ab"), (1, "a", "c")];
        let ids = ids.map(|(hub, instance, execution)| trace_of(hub, instance, execution));
        for (i, id) in ids.iter().enumerate() {
            assert!(!ids[..i].contains(id));
        }
        assert_eq!(ids[0], trace_of(1, "a", "b"));
    }
}
