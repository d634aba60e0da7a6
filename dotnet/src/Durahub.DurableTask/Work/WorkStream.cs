using System.Diagnostics;
using Durahub.DurableTask.Connection;
using Grpc.Core;
using Microsoft.Extensions.Logging;

namespace Durahub.DurableTask.Work;

/// <summary>
/// Keeps a stream of work items open. Each new stream lists the items that the worker holds, so the server sends exactly
/// those again that were lost with the previous stream (R10.5).
/// </summary>
/// <param name="server">The task hub.</param>
/// <param name="logger">Gets each problem once, and not with each attempt.</param>
/// <param name="createRequest">Returns the request for the next stream. It is never called during <paramref name="receive"/>.</param>
/// <param name="receive">Takes a work item.</param>
internal sealed class WorkStream(
    Server server, ILogger logger, Func<P.GetWorkItemsRequest> createRequest, Action<P.WorkItem> receive)
{
    /// <summary>The server sends a ping every 30 seconds (R1.28).</summary>
    private static readonly TimeSpan SilenceLimit = TimeSpan.FromMinutes(2);

    /// <summary>A new stream gets abandoned items without their pause, so streams must not follow each other quickly.</summary>
    private static readonly TimeSpan RenewalDelay = TimeSpan.FromSeconds(5);

    private readonly string workerId = NodeHandler.NewWorkerId();
    private ulong streamNumber;

    /// <summary>Ends the current stream. Null if its end is already planned.</summary>
    private CancellationTokenSource? renewal;

    /// <summary>Replaces the current stream, because its list of items is outdated.</summary>
    public void RenewSoon() => Interlocked.Exchange(ref renewal, null)?.CancelAfter(RenewalDelay);

    /// <summary>Receives items until the cancellation. It can be called again after that.</summary>
    /// <param name="opened">Completes when the first stream is open. It fails with the reason if none can be opened.</param>
    /// <param name="openTimeout">How long the first stream is tried while the server is unavailable.</param>
    /// <param name="outlastsOutage">Whether <paramref name="opened"/> completes after this time, and the attempts go on.</param>
    /// <param name="cancellation">Ends the stream.</param>
    public async Task RunAsync(TaskCompletionSource? opened, TimeSpan openTimeout, bool outlastsOutage, CancellationToken cancellation)
    {
        long start = Stopwatch.GetTimestamp();
        (var backoff, string? reported) = (new Backoff(), null);
        while (!cancellation.IsCancellationRequested)
        {
            bool wasOpen = false;
            RpcException error = await ReceiveAsync(OnOpen, cancellation).ConfigureAwait(false);
            if (cancellation.IsCancellationRequested)
            {
                break;
            }

            string problem = server.Describe(error);
            if (opened is { Task.IsCompleted: false })
            {
                bool isOutage = Server.IsTransient(error) || Server.Pushback(error) is not null;
                bool isLate = Stopwatch.GetElapsedTime(start) >= openTimeout;
                if (!isOutage || (isLate && !outlastsOutage))
                {
                    opened.SetException(new DurahubException(problem, error));
                    return;
                }

                if (isLate)
                {
                    logger.CannotConnect(reported = problem);
                    opened.SetResult();
                }
                else if (reported is null)
                {
                    logger.StartWaits(openTimeout, reported = problem);
                }
            }
            else if (wasOpen)
            {
                logger.StreamEnded(problem);
            }
            else if (problem != reported)
            {
                logger.CannotConnect(reported = problem);
            }

            await backoff.WaitAsync(cancellation).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);

            void OnOpen()
            {
                (wasOpen, backoff, reported) = (true, new Backoff(), null);
                logger.Connected(server.Name, workerId);
                opened?.TrySetResult();
            }
        }

        opened?.TrySetCanceled(cancellation);
    }

    /// <summary>Reads one stream, and returns why it has ended.</summary>
    private async Task<RpcException> ReceiveAsync(Action onOpen, CancellationToken cancellation)
    {
        // This source is not disposed, because RenewSoon may still use it.
        var outdated = new CancellationTokenSource();
        Volatile.Write(ref renewal, outdated);
        using var silence = CancellationTokenSource.CreateLinkedTokenSource(cancellation, outdated.Token);
        try
        {
            await server.GreetAsync(cancellation).ConfigureAwait(false);
            if (server.CreatesMissingHub)
            {
                await server.TryCreateHubAsync(Server.Attempt(cancellation)).ConfigureAwait(false);
            }

            P.GetWorkItemsRequest request = createRequest();
            request.StreamNumber = ++streamNumber;
            using AsyncServerStreamingCall<P.WorkItem> call = server.Rpc.GetWorkItems(
                request, new Metadata { { NodeHandler.WorkerIdHeader, workerId } }, cancellationToken: silence.Token);
            for (bool isFirst = true; ; isFirst = false)
            {
                silence.CancelAfter(SilenceLimit);
                if (!await call.ResponseStream.MoveNext().ConfigureAwait(false))
                {
                    return Unavailable("the server has ended the stream");
                }

                if (isFirst)
                {
                    server.CreatesMissingHub = false;
                    onOpen();
                }

                receive(call.ResponseStream.Current);
            }
        }
        catch (RpcException) when (outdated.IsCancellationRequested)
        {
            return Unavailable("the worker renews its list of running items");
        }
        catch (RpcException error)
        {
            return silence.IsCancellationRequested ? Unavailable($"the server has been silent for {SilenceLimit}") : error;
        }
        catch (Exception error)
        {
            // Nobody awaits the loop, so an exception would leave the worker without work, and without a message.
            return Unavailable(error.Message);
        }
    }

    private static RpcException Unavailable(string detail) => new(new Status(StatusCode.Unavailable, detail));
}
