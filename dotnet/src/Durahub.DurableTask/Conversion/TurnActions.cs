using System.Reflection;
using DurableTask.Core;
using DurableTask.Core.Exceptions;
using DurableTask.Core.History;

namespace Durahub.DurableTask.Conversion;

/// <summary>What DTFx reports at the end of a work item.</summary>
/// <param name="First">The generation with which the item began.</param>
/// <param name="Last">The newest generation. After continue-as-new, DTFx runs the next one within the same item.</param>
/// <param name="Activities">The activities of all generations.</param>
/// <param name="Messages">The messages of all generations to other instances.</param>
internal sealed record TurnOutcome(
    OrchestrationRuntimeState First, OrchestrationRuntimeState Last, IList<TaskMessage> Activities, IList<TaskMessage> Messages)
{
    /// <summary>Replaces a misleading message of the orchestration's failure. The type stays, because a hold depends on it.</summary>
    public string? ErrorMessage { get; init; }
}

/// <summary>
/// Recovers the actions of a turn. DTFx has already made history events and messages of them, but the server writes the
/// history itself. The events have the ids, and only the messages have the inputs.
/// </summary>
internal static class TurnActions
{
    /// <summary>DTFx gives a child all tags of its parent. But a child is no run of its parent's schedule.</summary>
    private static readonly string[] ScheduleTags = ["durahub.schedule", "durahub.planned-time"];

    /// <summary>DTFx reports the error of an orchestration without a parent only as a message, except in this property.</summary>
    private static readonly PropertyInfo? ExceptionProperty =
        typeof(OrchestrationRuntimeState).GetProperty("Exception", BindingFlags.Instance | BindingFlags.NonPublic);

    /// <summary>Returns the actions. <paramref name="limit"/> is the server's limit for a payload, in bytes.</summary>
    public static List<P.OrchestratorAction> From(TurnOutcome outcome, long limit)
    {
        // A library can report both a termination and continue-as-new. DTFx may then continue, but the end counts (R4.57).
        ExecutionCompletedEvent? end = outcome.First.NewEvents.OfType<ExecutionCompletedEvent>()
            .FirstOrDefault(it => it.OrchestrationStatus != OrchestrationStatus.ContinuedAsNew);
        if (end is null && outcome.Last != outcome.First)
        {
            return ContinueAsNew(outcome);
        }

        List<P.OrchestratorAction> actions = Requests(outcome);
        if (end is not null)
        {
            actions.Add(new() { Id = end.EventId, CompleteOrchestration = End(end, outcome, limit) });
        }

        return actions;
    }

    /// <summary>The other messages are results for the parent, which the server sends itself.</summary>
    public static bool IsRequest(TaskMessage message) => message.Event is ExecutionStartedEvent or EventRaisedEvent;

    /// <summary>Whether the event has an entry in <see cref="TurnOutcome.Activities"/>.</summary>
    public static bool HasActivity(HistoryEvent written) => written is TaskScheduledEvent;

    /// <summary>Whether the event has a request in <see cref="TurnOutcome.Messages"/>.</summary>
    public static bool HasMessage(HistoryEvent written) => written is SubOrchestrationInstanceCreatedEvent or EventSentEvent;

    /// <summary>The requests of the first generation. Its messages are the first ones in each list.</summary>
    private static List<P.OrchestratorAction> Requests(TurnOutcome outcome)
    {
        var activities = new Queue<TaskMessage>(outcome.Activities);
        var messages = new Queue<TaskMessage>(outcome.Messages.Where(IsRequest));
        var actions = new List<P.OrchestratorAction>();
        foreach (HistoryEvent written in outcome.First.NewEvents)
        {
            P.OrchestratorAction? action = written switch
            {
                TaskScheduledEvent => ToAction(activities.Dequeue()),
                SubOrchestrationInstanceCreatedEvent or EventSentEvent => ToAction(messages.Dequeue()),
                TimerCreatedEvent timer => new() { CreateTimer = new() { FireAt = timer.FireAt.ToProto() } },
                _ => null,
            };
            if (action is not null)
            {
                action.Id = written.EventId;
                actions.Add(action);
            }
        }

        return actions;
    }

    /// <summary>
    /// Sends the requests of all generations that have ended, and begins the last one. The server runs this generation
    /// again, because its actions depend on the time and the execution id, which only the server may choose.
    /// </summary>
    private static List<P.OrchestratorAction> ContinueAsNew(TurnOutcome outcome)
    {
        (IList<HistoryEvent> first, IList<HistoryEvent> last) = (outcome.First.NewEvents, outcome.Last.NewEvents);
        IEnumerable<TaskMessage> Between(IEnumerable<TaskMessage> all, Func<HistoryEvent, bool> hasMessage) =>
            all.Skip(first.Count(hasMessage)).SkipLast(last.Count(hasMessage));
        IEnumerable<TaskMessage> activities = Between(outcome.Activities, HasActivity);
        IEnumerable<TaskMessage> messages = Between(outcome.Messages.Where(IsRequest), HasMessage);

        var later = activities.Concat(messages).Select(ToAction).ToList();
        IEnumerable<P.HistoryEvent> carried = last.TakeWhile(it => it is not OrchestratorCompletedEvent)
            .OfType<EventRaisedEvent>()
            .Select(it => new P.HistoryEvent
            {
                EventId = -1,
                Timestamp = it.Timestamp.ToProto(),
                EventRaised = new() { Name = it.Name, Input = it.Input },
            });
        later.Add(new()
        {
            CompleteOrchestration = new()
            {
                OrchestrationStatus = P.OrchestrationStatus.ContinuedAsNew,
                Result = outcome.Last.Input,
                NewVersion = outcome.Last.Version,
                CarryoverEvents = { carried },
            },
        });

        // The server finds repeated requests by their ids (R4.26). So the first generation keeps its ids, and the later ones
        // get unused ids. These begin after a gap, because a server of 0.1.3 does not check a turn with exactly the ids 0 to n.
        int id = outcome.First.Events.Max(it => it.EventId) + 2;
        foreach (P.OrchestratorAction action in later)
        {
            action.Id = id++;
        }

        // The end of a generation withdraws its timers and its lock request. The server accepts only one lock request in a turn.
        return [.. Requests(outcome).Concat(later).Where(it => it.CreateTimer is null && it.SendEntityMessage?.EntityLockRequested is null)];
    }

    private static P.OrchestratorAction ToAction(TaskMessage message)
    {
        string target = message.OrchestrationInstance?.InstanceId ?? "";
        switch (message.Event)
        {
            case TaskScheduledEvent task:
                return new()
                {
                    ScheduleTask = new()
                    {
                        Name = task.Name,
                        Version = task.Version,
                        Input = task.Input,
                        Tags = { task.Tags.ToProto() },
                        ParentTraceContext = task.ParentTraceContext.ToProto(),
                    },
                };
            case ExecutionStartedEvent child:
                return new()
                {
                    CreateSubOrchestration = new()
                    {
                        InstanceId = target,
                        Name = child.Name,
                        Version = child.Version,
                        Input = child.Input,
                        Tags = { child.Tags.ToProto().ExceptBy(ScheduleTags, tag => tag.Key).ToDictionary() },
                        ParentTraceContext = child.ParentTraceContext.ToProto(),
                    },
                };
            default:
                var raised = (EventRaisedEvent)message.Event;
                return EntityMessages.ToProto(target, raised) is { } toEntity
                    ? new() { SendEntityMessage = toEntity }
                    : new() { SendEvent = new() { Instance = new() { InstanceId = target }, Name = raised.Name, Data = raised.Input } };
        }
    }

    private static P.CompleteOrchestrationAction End(ExecutionCompletedEvent end, TurnOutcome outcome, long limit)
    {
        if (end.OrchestrationStatus != OrchestrationStatus.Failed)
        {
            return new() { OrchestrationStatus = end.OrchestrationStatus.ToProto(), Result = end.Result };
        }

        string? details = outcome.Messages.Select(it => it.Event).OfType<SubOrchestrationInstanceFailedEvent>().FirstOrDefault()?.Details;
        Exception cause = ExceptionProperty?.GetValue(outcome.First) as Exception ?? new OrchestrationFailureException();

        // A rewind repeats a child only if the parent's error contains the child's, and DTFx keeps only a part of its message.
        FailureDetails? ofChild = end.FailureDetails?.ErrorType == typeof(SubOrchestrationFailedException).FullName
            ? outcome.First.Events.OfType<SubOrchestrationInstanceFailedEvent>().LastOrDefault(it => it.Reason == end.Result)?.FailureDetails
            : null;
        P.TaskFailureDetails failure = new Failure(outcome.ErrorMessage ?? end.Result, details, end.FailureDetails) { AddedCause = ofChild }
            .ToProto(limit, cause);
        failure.ErrorMessage = outcome.ErrorMessage ?? failure.ErrorMessage;
        return new() { OrchestrationStatus = P.OrchestrationStatus.Failed, FailureDetails = failure };
    }
}
