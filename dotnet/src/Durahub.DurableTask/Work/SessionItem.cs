using DurableTask.Core;
using DurableTask.Core.History;
using Durahub.DurableTask.Conversion;

namespace Durahub.DurableTask.Work;

/// <summary>The turns of an extended session. For DTFx, they are one work item that gets further messages.</summary>
internal sealed class SessionItem : TurnItem, IOrchestrationSession
{
    private readonly Sessions sessions;
    private readonly CancellationToken stopping;

    /// <summary>Null if the item has got no session, or if the session has ended with a turn.</summary>
    private Session? session;
    private bool isReleased;

    /// <summary>Creates an item. <paramref name="stopping"/> signals the stop of DTFx, which waits for all its items.</summary>
    public SessionItem(Lease lease, bool isClassic, AppFormat? format, CancellationToken stopping)
        : base(lease, isClassic, format)
    {
        sessions = lease.Worker.Sessions;
        this.stopping = stopping;

        // The turn after a rewind can have no message. In a session, DTFx would wait for one, and not run the turn.
        if (NewMessages.Count > 0 && !lease.HasEndedSession)
        {
            session = sessions.TryBegin(InstanceId, OrchestrationRuntimeState.Events.Count);
            Session = session is null ? null : this;
        }
    }

    public override Task CompleteAsync(TurnOutcome outcome)
    {
        P.OrchestratorResponse response = ToResponse(outcome);
        if (session is not null)
        {
            bool canGoOn = IsExtendedSession && response.Actions.All(it => it.CompleteOrchestration is null)
                && !DtfxExecutor.MayContinueAsNew(this);
            if (canGoOn && sessions.TryKeep(session, Lease.Token, outcome.First.Events.Count))
            {
                response.SessionMilliseconds = (uint)sessions.IdleTimeout.TotalMilliseconds;

                // The next turn proves the commit, and must not wait for a response that is lost.
                return Task.WhenAny(SendAsync(response), session.NextTurn);
            }

            sessions.End(session);
            session = null;
        }

        return SendAsync(response);
    }

    public async Task<IList<TaskMessage>?> FetchNewOrchestrationMessagesAsync(TaskOrchestrationWorkItem workItem)
    {
        if (session is null || await sessions.NextTurnAsync(session, stopping).ConfigureAwait(false) is not { } next)
        {
            return null;
        }

        // DTFx only clears the new events. Without past events, the extension would report a start with each turn.
        foreach (HistoryEvent played in OrchestrationRuntimeState.NewEvents)
        {
            OrchestrationRuntimeState.PastEvents.Add(played);
        }

        Lease = next;
        try
        {
            return ReadNewMessages();
        }
        catch (Exception)
        {
            // DTFx would log the message, which can contain a payload. The run without a session reports the error.
            return null;
        }
    }

    /// <summary>DTFx skips this call for some sessions, but it always releases the item.</summary>
    public Task EndSessionAsync() => Task.CompletedTask;

    public override async Task ReleaseAsync()
    {
        if (isReleased)
        {
            return;
        }

        isReleased = true;
        if (session is not null)
        {
            sessions.End(session);

            // For example, the isolated worker has lost its state. An abandon would cost a pause.
            if (await session.NextTurn.ConfigureAwait(false) is { IsAnswered: false } turn)
            {
                turn.HasEndedSession = true;
                await turn.Worker.EnqueueAsync(turn.Worker.Turns, turn).ConfigureAwait(false);
                return;
            }
        }

        await base.ReleaseAsync().ConfigureAwait(false);
    }
}
