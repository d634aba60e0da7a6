using System.Reflection;
using DurableTask.Core;

namespace Durahub.DurableTask.Work;

/// <summary>Reads what DTFx knows about the last run of an orchestrator, but does not report.</summary>
internal static class DtfxExecutor
{
    private const BindingFlags AnyMember = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic;

    private static readonly FieldInfo? CursorField = typeof(TaskOrchestrationWorkItem).GetField("Cursor", AnyMember);
    private static readonly PropertyInfo? ExecutorProperty = CursorField?.FieldType.GetProperty("OrchestrationExecutor", AnyMember);
    private static readonly FieldInfo? ResultField = ExecutorProperty?.PropertyType.GetField("result", AnyMember);
    private static readonly FieldInfo? ContextField = ExecutorProperty?.PropertyType.GetField("context", AnyMember);
    private static readonly PropertyInfo? ContinuesProperty = ContextField?.FieldType.GetProperty("HasContinueAsNew", AnyMember);

    /// <summary>
    /// An orchestrator calls <c>ContinueAsNew</c> while a timer is still open. DTFx forgets this call at the next turn of a
    /// session, so the orchestration would complete instead. Only a replay repeats the call.
    /// </summary>
    public static bool MayContinueAsNew(TaskOrchestrationWorkItem item)
    {
        if (ContinuesProperty is null || CursorField!.GetValue(item) is not { } cursor)
        {
            return true;
        }

        // With isolated .NET, the executor is in another process.
        return ExecutorProperty!.GetValue(cursor) is { } executor && ContinuesProperty.GetValue(ContextField!.GetValue(executor)) is not false;
    }

    /// <summary>
    /// Returns what the orchestrator has thrown, or null. If it throws before it has replayed its steps, DTFx reports only
    /// non-determinism.
    /// </summary>
    public static Exception? ErrorOf(TaskOrchestrationWorkItem item)
    {
        if (CursorField?.GetValue(item) is not { } cursor || ExecutorProperty?.GetValue(cursor) is not { } executor)
        {
            return null;
        }

        return (ResultField?.GetValue(executor) as Task)?.Exception?.InnerException;
    }
}
