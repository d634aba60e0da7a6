using System.Threading.Channels;

namespace Durahub.DurableTask.Work;

/// <summary>
/// The work items that wait for DTFx. The server sends only as many as the worker allows. But it sends a turn again when
/// its lease has expired, so the queue keeps only the newest turn of an instance.
/// </summary>
/// <param name="forget">Receives each turn that a newer one replaces.</param>
internal sealed class LeaseQueue(Action<Lease> forget)
{
    private readonly Channel<Lease> order = Channel.CreateUnbounded<Lease>();
    private readonly Dictionary<string, Lease> newestTurns = [];

    /// <summary>Returns false if the queue is closed.</summary>
    public bool TryAdd(Lease lease)
    {
        if (lease.Item.OrchestratorRequest is null)
        {
            return order.Writer.TryWrite(lease);
        }

        lock (newestTurns)
        {
            if (newestTurns.Remove(lease.InstanceId, out Lease? older))
            {
                forget(older);
            }
            else if (!order.Writer.TryWrite(lease))
            {
                return false;
            }

            newestTurns[lease.InstanceId] = lease;
            return true;
        }
    }

    /// <summary>Returns null after the timeout or the cancellation.</summary>
    public async ValueTask<Lease?> TakeAsync(TimeSpan timeout, CancellationToken cancellation)
    {
        if (!cancellation.IsCancellationRequested && TryTake() is { } ready)
        {
            return ready;
        }

        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellation);
        limit.CancelAfter(timeout);
        try
        {
            while (await order.Reader.WaitToReadAsync(limit.Token).ConfigureAwait(false))
            {
                if (!limit.IsCancellationRequested && TryTake() is { } lease)
                {
                    return lease;
                }
            }

            // The queue is closed, and DTFx would ask again at once.
            await Task.Delay(Timeout.Infinite, limit.Token).ConfigureAwait(false);
            return null;
        }
        catch (OperationCanceledException)
        {
            return null;
        }
    }

    /// <summary>Accepts no more items, and returns the waiting ones.</summary>
    public List<Lease> Close()
    {
        order.Writer.TryComplete();
        var waiting = new List<Lease>();
        while (TryTake() is { } lease)
        {
            waiting.Add(lease);
        }

        return waiting;
    }

    private Lease? TryTake()
    {
        if (!order.Reader.TryRead(out Lease? lease) || lease.Item.OrchestratorRequest is null)
        {
            return lease;
        }

        lock (newestTurns)
        {
            newestTurns.Remove(lease.InstanceId, out Lease? newest);
            return newest;
        }
    }
}
