using System.Net;
using System.Net.Http.Headers;
using System.Security.Authentication;
using Grpc.Core;

namespace Durahub.DurableTask.Connection;

/// <summary>
/// Sends each call to one of the nodes, with the task hub and the token. All calls go to the same node until it fails.
/// </summary>
internal sealed class NodeHandler : DelegatingHandler
{
    public const string WorkerIdHeader = "workerid";

    private static readonly string UserAgent =
        $"durahub-dotnet/{typeof(NodeHandler).Assembly.GetName().Version?.ToString(3)}";

    private static readonly string ReceiveBytes = $"{Server.ReceiveBytes}";

    private readonly Uri[] nodes;
    private readonly string taskHub;
    private readonly TokenSource? tokens;
    private readonly string workerId = NewWorkerId();
    private int current;

    public NodeHandler(DurahubOptions options)
        : base(new Transport(options))
    {
        nodes = [.. options.Endpoints];
        taskHub = options.TaskHub ?? "default";
        tokens = TokenSource.From(options);

        // Processes with the same list spread over the nodes.
        current = Random.Shared.Next(nodes.Length);
    }

    /// <summary>The id is random, so that a restarted process does not take over the leases of the dead one.</summary>
    public static string NewWorkerId() =>
        $"{Uri.EscapeDataString(Environment.MachineName)},{Environment.ProcessId},{Guid.NewGuid():N}";

    protected override async Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken)
    {
        await AddHeadersAsync(request.Headers, cancellationToken).ConfigureAwait(false);
        string path = request.RequestUri!.AbsolutePath;
        for (int attempt = 1; ; attempt++)
        {
            int node = Volatile.Read(ref current);
            request.RequestUri = new Uri(nodes[node], path);
            try
            {
                HttpResponseMessage response = await base.SendAsync(request, cancellationToken).ConfigureAwait(false);
                Inspect(response, node);
                return response;
            }
            catch (Exception error) when (!cancellationToken.IsCancellationRequested)
            {
                Leave(node);
                if (ConnectionProblem(error) is not { } problem)
                {
                    throw;
                }

                if (attempt >= nodes.Length)
                {
                    throw new NotSentException(problem, error);
                }
            }
        }
    }

    protected override void Dispose(bool disposing)
    {
        tokens?.Dispose();
        base.Dispose(disposing);
    }

    /// <summary>Describes an error after which the request has certainly not been sent. Otherwise returns null.</summary>
    private static string? ConnectionProblem(Exception error) => error switch
    {
        HttpRequestException { HttpRequestError: HttpRequestError.SecureConnectionError } =>
            $"TLS has failed: {(error.InnerException as AuthenticationException ?? error.GetBaseException()).Message} "
            + "For a private CA, set CaFile. For a server without TLS, let Endpoint begin with http://.",
        HttpRequestException { HttpRequestError: HttpRequestError.ConnectionError or HttpRequestError.NameResolutionError } =>
            $"{error.Message}. Check that the server runs, and that Endpoint names its gRPC port.",
        OperationCanceledException { InnerException: TimeoutException } =>
            "the connection has timed out. Check Endpoint and the firewall.",
        _ => null,
    };

    private async ValueTask AddHeadersAsync(HttpRequestHeaders headers, CancellationToken cancellation)
    {
        headers.TryAddWithoutValidation("taskhub", taskHub);
        headers.TryAddWithoutValidation("x-user-agent", UserAgent);
        headers.TryAddWithoutValidation("durahub-max-receive-bytes", ReceiveBytes);
        if (!headers.NonValidated.Contains(WorkerIdHeader))
        {
            headers.TryAddWithoutValidation(WorkerIdHeader, workerId);
        }

        if (tokens is not null)
        {
            string token = await tokens.GetAsync(cancellation).ConfigureAwait(false);
            headers.TryAddWithoutValidation("authorization", "Bearer " + token);
        }
    }

    /// <summary>A call that fails before its first message has its status in the headers.</summary>
    private void Inspect(HttpResponseMessage response, int node)
    {
        response.Headers.NonValidated.TryGetValues("grpc-status", out HeaderStringValues text);
        StatusCode status = int.TryParse(text.ToString(), out int number) ? (StatusCode)number : StatusCode.OK;
        if (status == StatusCode.Unauthenticated)
        {
            tokens?.Forget();
        }
        else if (status is StatusCode.Unavailable or StatusCode.Unknown || response.StatusCode != HttpStatusCode.OK)
        {
            Leave(node);
        }
    }

    /// <summary>Changes to the next node, unless another call has done this already.</summary>
    private void Leave(int node) => Interlocked.CompareExchange(ref current, (node + 1) % nodes.Length, node);
}
