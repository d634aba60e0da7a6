using DurableTask.Core;
using DurableTask.Core.History;
using Durahub.DurableTask.Conversion;

namespace Durahub.DurableTask.Work;

/// <summary>Keeps the order of events among the generations that DTFx runs within one work item.</summary>
/// <remarks>
/// A generation continues as new with event 1 unread, and event 2 follows in the same turn. .NET sends 1 to the own instance,
/// and carries 2 over. DTFx at once runs the next generation, which has only 2. If it reads this event and continues as new
/// too, 2 has overtaken 1. So the outcome ends with such a generation, and the server runs it again with both events.
/// </remarks>
internal sealed class Generations(OrchestrationRuntimeState first)
{
    /// <summary>DTFx reports a generation without its work item, but from the method that later completes the item.</summary>
    private static readonly AsyncLocal<Generations?> OfWorkItem = new();

    /// <summary>Both .NET models take <c>Go</c> and <c>go</c> for one name.</summary>
    private static readonly StringComparer Names = StringComparer.OrdinalIgnoreCase;

    private readonly OrchestrationRuntimeState first = first;

    /// <summary>The names of the events that the generations before <see cref="current"/> have sent to the own instance.</summary>
    private readonly HashSet<string> resentNames = new(Names);

    private OrchestrationRuntimeState current = first;
    private bool hasOvertaken;
    private string? previousStatus;

    /// <summary>The numbers of requests up to and including those of the newest generation that has been checked.</summary>
    private int activities;
    private int messages;

    /// <summary>Takes note of a generation after one of its actions. This is cheap unless it has continued as new.</summary>
    public static void Observe(OrchestrationRuntimeState generation)
    {
        if (generation.ExecutionCompletedEvent is ContinueAsNewEvent)
        {
            (OfWorkItem.Value ??= new Generations(generation)).MoveTo(generation);
        }
    }

    /// <summary>Drops the generations after the first one that has read an event too early.</summary>
    public static TurnOutcome InOrder(TurnOutcome outcome)
    {
        if (OfWorkItem.Value is not { } seen || seen.first != outcome.First)
        {
            return outcome;
        }

        seen.MoveTo(outcome.Last);
        if (!seen.hasOvertaken)
        {
            return outcome;
        }

        // Its own status can stem from the wrong event.
        seen.current.Status = seen.previousStatus;
        return outcome with
        {
            Last = seen.current,
            Activities = [.. outcome.Activities.Take(seen.activities)],
            Messages = [.. outcome.Messages.Where(TurnActions.IsRequest).Take(seen.messages)],
        };
    }

    private static IEnumerable<string?> Received(OrchestrationRuntimeState generation, string name) =>
        generation.NewEvents.OfType<EventRaisedEvent>().Where(it => Names.Equals(it.Name, name)).Select(it => it.Input);

    private static IEnumerable<EventSentEvent> Resent(OrchestrationRuntimeState generation) =>
        generation.NewEvents.OfType<EventSentEvent>().Where(it => it.InstanceId == generation.OrchestrationInstance!.InstanceId);

    /// <summary>Checks the current generation. Only the next one shows which events it has carried over.</summary>
    private void MoveTo(OrchestrationRuntimeState next)
    {
        if (hasOvertaken || next == current)
        {
            return;
        }

        activities += current.NewEvents.Count(TurnActions.HasActivity);
        messages += current.NewEvents.Count(TurnActions.HasMessage);
        IEnumerable<string> receivedNames = current.NewEvents.OfType<EventRaisedEvent>().Select(it => it.Name);
        hasOvertaken = receivedNames.Where(resentNames.Contains).Distinct(Names).Any(name => !PassesAllOn(name, next));
        if (!hasOvertaken)
        {
            resentNames.UnionWith(Resent(current).Select(it => it.Name));
            previousStatus = current.Status;
            current = next;
        }
    }

    /// <summary>Unread events overtake nothing. Without this exception, they would cost a turn for each generation.</summary>
    private bool PassesAllOn(string name, OrchestrationRuntimeState next)
    {
        List<string?> received = [.. Received(current, name)];
        IEnumerable<string?> resent = Resent(current).Where(it => Names.Equals(it.Name, name)).Select(it => it.Input);
        return resent.Concat(Received(next, name)).TakeLast(received.Count).SequenceEqual(received);
    }
}
