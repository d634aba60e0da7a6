namespace Durahub.DurableTask.Connection;

/// <summary>
/// The connections to the nodes. .NET can send the chain of a client certificate only if it never changes. So new files get
/// new connections, and the old ones close when their calls have ended.
/// </summary>
internal sealed class Transport : HttpMessageHandler
{
    private const int CheckMilliseconds = 1000;

    private readonly DurahubOptions options;
    private readonly object guard = new();
    private HttpMessageInvoker connections;
    private string? certificates;
    private long nextCheck;

    public Transport(DurahubOptions options)
    {
        this.options = options;
        certificates = Tls.ReadCertificates(options);
        connections = Create(certificates);
    }

    protected override Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken) =>
        (options.CertFile is null ? connections : Current()).SendAsync(request, cancellationToken);

    protected override void Dispose(bool disposing)
    {
        connections.Dispose();
        base.Dispose(disposing);
    }

    private HttpMessageInvoker Current()
    {
        lock (guard)
        {
            if (Environment.TickCount64 < nextCheck)
            {
                return connections;
            }

            nextCheck = Environment.TickCount64 + CheckMilliseconds;
            try
            {
                string? current = Tls.ReadCertificates(options);
                if (current != certificates)
                {
                    connections = Create(current);
                    certificates = current;
                }
            }
            catch (ArgumentException)
            {
                // The certificate and its key are replaced one after the other. Until then, the old pair serves.
            }

            return connections;
        }
    }

    private HttpMessageInvoker Create(string? chain) => new(new SocketsHttpHandler
    {
        ConnectTimeout = TimeSpan.FromSeconds(5),

        // Finds a dead node, or a connection that broke without a sign, within half a minute.
        KeepAlivePingDelay = TimeSpan.FromSeconds(15),
        KeepAlivePingTimeout = TimeSpan.FromSeconds(15),
        KeepAlivePingPolicy = HttpKeepAlivePingPolicy.WithActiveRequests,
        EnableMultipleHttp2Connections = true,
        UseCookies = false,
        AllowAutoRedirect = false,

        // A proxy from the environment can only tunnel TLS, and cannot reach this machine.
        UseProxy = options.Endpoints.All(it => it.Scheme == "https" && !it.IsLoopback),
        SslOptions = Tls.Options(options, chain),
    });
}
