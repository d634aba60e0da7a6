using Durahub.DurableTask.Connection;
using Grpc.Net.Client;

namespace Durahub.DurableTask;

/// <summary>Connects the portable Durable Task SDK to Durahub. Pass the channel to <c>UseGrpc</c>.</summary>
public static class DurahubChannel
{
    /// <summary>Creates a channel that sends the task hub and the credentials with each call.</summary>
    /// <param name="connectionString">See <see cref="DurahubOptions.FromConnectionString"/>.</param>
    /// <returns>The channel. It connects at its first call.</returns>
    public static GrpcChannel Create(string connectionString) =>
        Create(DurahubOptions.FromConnectionString(connectionString));

    /// <summary>Creates a channel that sends the task hub and the credentials with each call.</summary>
    /// <param name="options">The endpoints, the task hub and the credentials. The other options have no effect.</param>
    /// <returns>The channel. It connects at its first call.</returns>
    public static GrpcChannel Create(DurahubOptions options)
    {
        ArgumentNullException.ThrowIfNull(options);
        options = options.Validated();

        // With a client of its own, the channel leaves the connections to the handler. It would otherwise connect to the
        // first endpoint only, and pause for up to two minutes after an outage.
        var client = new HttpClient(new NodeHandler(options)) { Timeout = Timeout.InfiniteTimeSpan };
        return GrpcChannel.ForAddress(
            options.Endpoints[0],
            new GrpcChannelOptions { HttpClient = client, DisposeHttpClient = true, MaxReceiveMessageSize = null });
    }
}
