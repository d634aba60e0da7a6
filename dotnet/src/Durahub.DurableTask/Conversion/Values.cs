using System.Diagnostics;
using DurableTask.Core;
using DurableTask.Core.Tracing;
using Google.Protobuf.Collections;
using Google.Protobuf.WellKnownTypes;

namespace Durahub.DurableTask.Conversion;

/// <summary>Converts times, statuses, tags and trace contexts.</summary>
internal static class Values
{
    /// <summary>A time of unspecified kind counts as UTC, as everywhere in DTFx.</summary>
    public static Timestamp ToProto(this DateTime time) => Timestamp.FromDateTime(
        time.Kind == DateTimeKind.Local ? time.ToUniversalTime() : DateTime.SpecifyKind(time, DateTimeKind.Utc));

    /// <summary>In the filters of DTFx, the smallest and the largest time both mean that there is no bound.</summary>
    public static Timestamp? ToBound(this DateTime? time) => time is { Year: > 1 and < 9999 } bound ? bound.ToProto() : null;

    /// <summary>Both enums have the same numbers.</summary>
    public static P.OrchestrationStatus ToProto(this OrchestrationStatus status) => (P.OrchestrationStatus)status;

    public static OrchestrationStatus ToCore(this P.OrchestrationStatus status) => (OrchestrationStatus)status;

    /// <summary>Leaves out null values, which DTFx allows and protobuf does not.</summary>
    public static Dictionary<string, string> ToProto(this IDictionary<string, string>? tags) =>
        tags?.Where(tag => tag.Value is not null).ToDictionary() ?? [];

    public static Dictionary<string, string>? ToCore(this MapField<string, string> tags) =>
        tags.Count == 0 ? null : new Dictionary<string, string>(tags);

    public static P.TraceContext? ToProto(this DistributedTraceContext? trace) => trace?.TraceParent is null
        ? null
        : new P.TraceContext { TraceParent = trace.TraceParent, TraceState = trace.TraceState };

    public static DistributedTraceContext? ToCore(this P.TraceContext? trace) =>
        trace is null or { TraceParent: "" } ? null : new DistributedTraceContext(trace.TraceParent, trace.TraceState);

    public static string? SpanId(this P.TraceContext? trace) =>
        ActivityContext.TryParse(trace?.TraceParent, null, out ActivityContext context) ? context.SpanId.ToString() : null;

    public static OrchestrationInstance ToCore(this P.OrchestrationInstance instance) =>
        new() { InstanceId = instance.InstanceId, ExecutionId = instance.ExecutionId };
}
