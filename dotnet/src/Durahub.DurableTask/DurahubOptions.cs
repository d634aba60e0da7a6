using Durahub.DurableTask.Connection;
using Microsoft.Extensions.Logging;

namespace Durahub.DurableTask;

/// <summary>Says how to reach a task hub of Durahub, and how much work to take from it.</summary>
public sealed class DurahubOptions
{
    /// <summary>The gRPC addresses of one or more nodes, or that of their load balancer.</summary>
    public IList<Uri> Endpoints { get; } = [];

    /// <summary>The name of the task hub. Null means <c>default</c>.</summary>
    public string? TaskHub { get; set; }

    /// <summary>A static token.</summary>
    public string? Token { get; set; }

    /// <summary>A file with a token. The file may change at any time.</summary>
    public string? TokenFile { get; set; }

    /// <summary>
    /// Returns a token, for example from Microsoft Entra. It is called again shortly before the token expires, and after
    /// the server has refused the token.
    /// </summary>
    public Func<CancellationToken, ValueTask<DurahubToken>>? TokenProvider { get; set; }

    /// <summary>A PEM file with the CAs that may sign the server's certificate. Null means the CAs of the system.</summary>
    public string? CaFile { get; set; }

    /// <summary>A PEM file with a client certificate. Each new connection reads it again.</summary>
    public string? CertFile { get; set; }

    /// <summary>A PEM file with the key of <see cref="CertFile"/>. Null if that file contains the key too.</summary>
    public string? KeyFile { get; set; }

    /// <summary>The names that the worker knows. Other work waits for another worker. Null means all names.</summary>
    public DurahubNames? Names { get; set; }

    /// <summary>The number of orchestrations that the worker runs at the same time.</summary>
    public int MaxConcurrentOrchestrations { get; set; } = 100;

    /// <summary>The number of activities that the worker runs at the same time.</summary>
    public int MaxConcurrentActivities { get; set; } = 100;

    /// <summary>The number of entities that the worker runs at the same time.</summary>
    public int MaxConcurrentEntities { get; set; } = 100;

    /// <summary>
    /// Whether up to <see cref="MaxConcurrentOrchestrations"/> orchestrators stay in memory between their turns. They then
    /// need no replay, so a long orchestration does not get slower.
    /// </summary>
    public bool ExtendedSessionsEnabled { get; set; }

    /// <summary>How long an orchestrator stays in memory without a turn.</summary>
    public TimeSpan ExtendedSessionIdleTimeout { get; set; } = TimeSpan.FromSeconds(30);

    /// <summary>The largest number of operations in one batch of an entity. The server sends at most 100.</summary>
    public int? MaxEntityOperationBatchSize { get; set; }

    /// <summary>
    /// How long a client call, or the start of a worker, is repeated while the server is unavailable. A running worker
    /// never gives up. Nor does the worker of a Functions host, whose start waits only for a few seconds.
    /// </summary>
    public TimeSpan RetryTimeout { get; set; } = TimeSpan.FromSeconds(30);

    /// <summary>How long a stopping worker waits for its running work. Other workers then get the rest.</summary>
    public TimeSpan DrainTimeout { get; set; } = TimeSpan.FromMinutes(5);

    /// <summary>Receives the provider's messages. They contain no payloads and no secrets.</summary>
    public ILoggerFactory? LoggerFactory { get; set; }

    /// <summary>The Entra credential that the connection string names, or null.</summary>
    internal EntraSettings? Entra { get; set; }

    /// <summary>Reads a connection string such as <c>Endpoint=http://localhost:8080;TaskHub=default</c>.</summary>
    /// <param name="connectionString">The connection string. It may be that of the Durable Task Scheduler.</param>
    /// <returns>Options with the defaults for everything that a connection string cannot say.</returns>
    /// <exception cref="ArgumentException">The connection string is not valid.</exception>
    public static DurahubOptions FromConnectionString(string connectionString) =>
        ConnectionString.Parse(connectionString);

    /// <summary>Returns a checked copy, which later changes of the caller do not reach.</summary>
    internal DurahubOptions Validated()
    {
        Require(Endpoints.Count > 0, "Endpoint is missing. Set it to an address such as http://localhost:8080.");
        Require(
            Endpoints.All(it => it is { IsAbsoluteUri: true, Scheme: "http" or "https", UserInfo: "" }),
            "Endpoint must begin with http:// or https://, and must not contain a user name.");
        Require(
            TaskHub is null || (TaskHub.Length > 0 && TaskHub.All(it => it is > ' ' and <= '~' and not '=')),
            "TaskHub must consist of ASCII characters without spaces, and a semicolon must follow it. `durahub hub list` shows the task hubs.");
        Require(
            new object?[] { Token, TokenFile, TokenProvider }.Count(it => it is not null) <= 1,
            "Set only one of Token, TokenFile and TokenProvider.");
        Require(
            Entra is null || TokenProvider is not null,
            $"Authentication={Entra?.Credential} needs a credential. Set DurahubOptions.TokenProvider.");
        Require(KeyFile is null || CertFile is not null, "KeyFile needs a CertFile.");
        Require(
            (CaFile ?? CertFile) is null || Endpoints.All(it => it.Scheme == "https"),
            "CaFile and CertFile need TLS. Let each Endpoint begin with https://.");
        Require(
            Names is null || (Names.All.Any() && !Names.All.Any(string.IsNullOrEmpty)),
            "Names needs at least one name, and no empty one. Leave it null to accept all names.");
        Require(MaxConcurrentOrchestrations > 0, "MaxConcurrentOrchestrations must be at least 1.");
        Require(MaxConcurrentActivities > 0, "MaxConcurrentActivities must be at least 1.");
        Require(MaxConcurrentEntities > 0, "MaxConcurrentEntities must be at least 1.");
        Require(MaxEntityOperationBatchSize is null or > 0, "MaxEntityOperationBatchSize must be at least 1.");
        Require(IsUpToADay(RetryTimeout), "RetryTimeout must be between zero and one day, such as 00:00:30.");
        Require(IsUpToADay(DrainTimeout), "DrainTimeout must be between zero and one day, such as 00:05:00.");
        Require(IsUpToADay(ExtendedSessionIdleTimeout), "ExtendedSessionIdleTimeout must be between zero and one day, such as 00:00:30.");
        return (DurahubOptions)MemberwiseClone();
    }

    private static bool IsUpToADay(TimeSpan time) => time >= TimeSpan.Zero && time <= TimeSpan.FromDays(1);

    private static void Require(bool condition, string message)
    {
        if (!condition)
        {
            throw new ArgumentException("Durahub: " + message);
        }
    }
}
