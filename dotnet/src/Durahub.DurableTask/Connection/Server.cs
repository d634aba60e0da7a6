using System.Diagnostics;
using System.Globalization;
using DurableTask.Core.Exceptions;
using Google.Protobuf.WellKnownTypes;
using Grpc.Core;
using Grpc.Net.Client;

namespace Durahub.DurableTask.Connection;

/// <summary>The limits that the server announces (R10.1), and whether it knows idempotency keys (R10.9).</summary>
internal sealed record ServerLimits(long PayloadBytes, long IdLength, long EntityIdLength);

/// <summary>Whether a call may be sent again if nobody knows whether the server has executed it.</summary>
internal enum Repeat
{
    /// <summary>A repetition changes nothing.</summary>
    Always,

    /// <summary>A repetition would count twice.</summary>
    IfNotExecuted,

    /// <summary>A repetition counts once if the server accepts an idempotency key. Otherwise like <see cref="IfNotExecuted"/>.</summary>
    WithKey,

    /// <summary>
    /// A repetition could reach a later run of the same id. A key prevents this if the server can store it (R10.10).
    /// Otherwise like <see cref="Always"/>.
    /// </summary>
    WithCallKey,
}

/// <summary>One task hub of a server. Repeats calls, and turns their errors into exceptions that say what to do.</summary>
internal sealed class Server : IDisposable
{
    /// <summary>The channel has no limit of its own (R10.3).</summary>
    public const ulong ReceiveBytes = int.MaxValue;

    private readonly GrpcChannel channel;
    private readonly TimeSpan retryTimeout;
    private readonly string certificateHint;
    private volatile ServerLimits? limits;

    public Server(DurahubOptions options)
    {
        channel = DurahubChannel.Create(options);
        retryTimeout = options.RetryTimeout;
        certificateHint = options.CertFile is null ? "" : " The server must also trust the certificate in CertFile, or a CA of its chain.";
        Rpc = new P.TaskHubSidecarService.TaskHubSidecarServiceClient(channel);
        string endpoints = string.Join(", ", options.Endpoints.Select(it => it.GetLeftPart(UriPartial.Authority)));
        Name = $"Durahub at {endpoints}, task hub {options.TaskHub ?? "default"}";
    }

    public P.TaskHubSidecarService.TaskHubSidecarServiceClient Rpc { get; }

    public string Name { get; }

    /// <summary>Whether a call or a stream creates a missing task hub. The first success ends this, so a later deletion lasts.</summary>
    public bool CreatesMissingHub { get; set; }

    /// <summary>The limits of the last greeting. A worker has greeted the server before it gets work.</summary>
    public ServerLimits Limits => limits ?? throw new InvalidOperationException("The server has not been greeted.");

    /// <summary>Whether a call can succeed later, without any change by an operator.</summary>
    public static bool IsTransient(RpcException error) => error.StatusCode
        is StatusCode.Unavailable or StatusCode.Unknown or StatusCode.DeadlineExceeded or StatusCode.Cancelled
        || (error.StatusCode == StatusCode.Internal && error.Status.DebugException is not null)
        || HasNoRoute(error);

    /// <summary>The pause that a busy server asks for. It has not executed the call.</summary>
    public static TimeSpan? Pushback(RpcException error) => error.StatusCode == StatusCode.ResourceExhausted
        && uint.TryParse(error.Trailers.GetValue("grpc-retry-pushback-ms"), CultureInfo.InvariantCulture, out uint pause)
            ? TimeSpan.FromMilliseconds(pause)
            : null;

    /// <summary>The options of one attempt. Its deadline frees the caller from a node that hangs.</summary>
    public static CallOptions Attempt(CancellationToken cancellation) =>
        new(deadline: DateTime.UtcNow.AddMinutes(1), cancellationToken: cancellation);

    /// <summary>Checks that the server knows the extensions of the protocol. An older one would ignore them.</summary>
    public async Task GreetAsync(CancellationToken cancellation)
    {
        using AsyncUnaryCall<Empty> call = Rpc.HelloAsync(new Empty(), Attempt(cancellation));
        await call.ConfigureAwait(false);
        Metadata headers = await call.ResponseHeadersAsync.ConfigureAwait(false);
        if (headers.GetValue("durahub-extensions") is null)
        {
            // The nodes of a new cluster need a moment to learn each other's versions.
            throw new RpcException(new Status(
                StatusCode.Unavailable, "the server is too old for this package. Upgrade all its nodes first."));
        }

        long Limit(string name) =>
            long.TryParse(headers.GetValue(name), CultureInfo.InvariantCulture, out long limit) ? limit : long.MaxValue;
        limits = new ServerLimits(
            Limit("durahub-max-payload-bytes"), Limit("durahub-max-instance-id-length"), Limit("durahub-max-entity-id-length"));
    }

    /// <summary>Greets the server unless an earlier call has done this.</summary>
    public Task EnsureGreetedAsync(CancellationToken cancellation) => RepeatAsync(
        Repeat.Always, _ => Task.FromResult(true), cancellation);

    /// <summary>Makes a client call, and repeats it for a limited time while the server is unavailable or busy.</summary>
    /// <param name="repeat">Whether the call may count twice.</param>
    /// <param name="call">Makes one attempt.</param>
    /// <param name="cancellation">Ends the call.</param>
    /// <param name="report">Gets the problem of the first attempt, if another one follows.</param>
    public async Task<T> CallAsync<T>(
        Repeat repeat, Func<CallOptions, Task<T>> call, CancellationToken cancellation, Action<string>? report = null)
    {
        bool createsHub = CreatesMissingHub;
        T result;
        try
        {
            result = await RepeatAsync(repeat, call, cancellation, report).ConfigureAwait(false);
        }
        catch (DurahubException error) when (createsHub && DurahubException.ReasonOf(error) == "TASK_HUB_NOT_FOUND")
        {
            await RepeatAsync(Repeat.Always, TryCreateHubAsync, cancellation).ConfigureAwait(false);
            result = await RepeatAsync(repeat, call, cancellation).ConfigureAwait(false);
        }

        CreatesMissingHub = false;
        return result;
    }

    /// <summary>Creates the task hub unless it exists. Returns null if the caller may not create it.</summary>
    public async Task<P.CreateTaskHubResponse?> TryCreateHubAsync(CallOptions call)
    {
        try
        {
            return await Rpc.CreateTaskHubAsync(new(), call).ConfigureAwait(false);
        }
        catch (RpcException error) when (error.StatusCode is StatusCode.PermissionDenied or StatusCode.Unimplemented)
        {
            // The next call reports a missing task hub. `durahub replay` has no task hubs.
            return null;
        }
    }

    /// <summary>Reads a whole history. After a broken stream it begins again, because a rewind may have changed the history.</summary>
    public Task<List<P.HistoryEvent>> ReadHistoryAsync(P.StreamInstanceHistoryRequest request, CancellationToken cancellation) =>
        CallAsync(Repeat.Always, async options =>
        {
            request.MaxReceiveBytes = ReceiveBytes;
            var events = new List<P.HistoryEvent>();
            using AsyncServerStreamingCall<P.HistoryChunk> call = Rpc.StreamInstanceHistory(request, options);
            while (await call.ResponseStream.MoveNext().ConfigureAwait(false))
            {
                events.AddRange(call.ResponseStream.Current.Events);
            }

            return events;
        }, cancellation);

    /// <summary>Durable Functions chooses the status code of its own response by the type of the exception.</summary>
    public Exception ToException(RpcException error) => error.StatusCode switch
    {
        StatusCode.AlreadyExists => new OrchestrationAlreadyExistsException(error.Status.Detail, error),
        StatusCode.InvalidArgument => new ArgumentException(error.Status.Detail, error),
        StatusCode.NotFound when error.IsMissingInstance() => new ArgumentException(error.Status.Detail, error),
        StatusCode.FailedPrecondition => new InvalidOperationException(error.Status.Detail, error),
        _ => new DurahubException(Describe(error), error),
    };

    /// <summary>Returns the problem and its remedy.</summary>
    public string Describe(RpcException error)
    {
        string detail = error.Status.Detail.TrimEnd('.');
        return $"{Name}: " + error.Status switch
        {
            { DebugException: NotSentException { InnerException: HttpRequestException { HttpRequestError: HttpRequestError.SecureConnectionError } } tls } =>
                tls.Message + certificateHint,
            { DebugException: NotSentException notSent } => notSent.Message,
            { DebugException: { } broken } =>
                $"the connection has failed: {broken.GetBaseException().Message.TrimEnd('.')}. If this is the first "
                + "connection, check that Endpoint names the gRPC port, and that https:// is right." + certificateHint,
            _ when HasNoRoute(error) =>
                $"the call has reached no server that knows it: {detail}. Check Endpoint, and the route of a proxy.",
            { StatusCode: StatusCode.Unauthenticated } =>
                $"the server has refused the credentials: {detail}. Check Token, TokenFile or CertFile.",
            { StatusCode: StatusCode.PermissionDenied } =>
                $"{detail}. A worker needs the role worker, and a client needs the role contributor.",
            _ => detail + ".",
        };
    }

    public void Dispose() => channel.Dispose();

    /// <summary>The code <c>UNAVAILABLE</c> alone does not tell, because it may come from a proxy (R10.7).</summary>
    public static bool IsNotExecuted(RpcException error) =>
        error.Status.DebugException is NotSentException || error.Trailers.Get("durahub-not-executed") is not null || HasNoRoute(error);

    /// <summary>Each server knows the calls of this package. But a proxy without a route answers 404, for which gRPC has this code.</summary>
    private static bool HasNoRoute(RpcException error) => error.StatusCode == StatusCode.Unimplemented;

    private async Task<T> RepeatAsync<T>(
        Repeat repeat, Func<CallOptions, Task<T>> call, CancellationToken cancellation, Action<string>? report = null)
    {
        long start = Stopwatch.GetTimestamp();
        var backoff = new Backoff();
        Metadata? key = repeat == Repeat.WithKey ? NewKey("idempotency-key") : null;
        Metadata? callKey = repeat == Repeat.WithCallKey ? NewKey("durahub-call-key") : null;
        bool mayBeExecuted = false;
        while (true)
        {
            bool isSent = false;
            try
            {
                if (limits is null)
                {
                    await GreetAsync(cancellation).ConfigureAwait(false);
                }

                isSent = true;
                CallOptions attempt = Attempt(cancellation);
                return await call((key ?? callKey) is { } headers ? attempt.WithHeaders(headers) : attempt).ConfigureAwait(false);
            }
            catch (RpcException error)
            {
                cancellation.ThrowIfCancellationRequested();
                mayBeExecuted |= IsTransient(error) && isSent && repeat != Repeat.Always && !IsNotExecuted(error);
                if (key is not null && !mayBeExecuted && error.Trailers.Get("durahub-key-refused") is not null)
                {
                    key = null;
                    continue;
                }

                TimeSpan? pause = IsTransient(error) ? TimeSpan.Zero : Pushback(error);
                if (pause is null || (mayBeExecuted && (key ?? callKey) is null) || Stopwatch.GetElapsedTime(start) + pause >= retryTimeout)
                {
                    // A refusal of a repeated start keeps its type, because programs catch it.
                    throw mayBeExecuted && (callKey is null || pause is not null)
                        ? new DurahubException($"{Describe(error)} The call may have been executed.", error) { MayBeExecuted = true }
                        : ToException(error);
                }

                report?.Invoke(Describe(error));
                report = null;
                await Task.Delay(pause.Value, cancellation).ConfigureAwait(false);
            }

            await backoff.WaitAsync(cancellation).ConfigureAwait(false);
        }
    }

    /// <summary>The key outlives the last attempt of its call by some minutes (R10.9).</summary>
    private Metadata NewKey(string header) => new()
    {
        { header, Guid.NewGuid().ToString("N") },
        { "durahub-key-seconds", ((long)retryTimeout.TotalSeconds + 300).ToString(CultureInfo.InvariantCulture) },
    };
}
