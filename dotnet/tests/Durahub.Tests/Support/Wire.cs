using System.Collections.Concurrent;
using System.Net;
using System.Net.Sockets;

namespace Durahub.Tests.Support;

/// <summary>A TCP proxy in front of a node, whose connections a test can break.</summary>
public sealed class Wire : IDisposable
{
    private readonly TcpListener listener = new(IPAddress.Loopback, 0);
    private readonly ConcurrentQueue<Socket> sockets = new();
    private volatile bool dropsResponses;
    private int droppedBytes;

    public Wire(Node node)
    {
        listener.Start();
        _ = AcceptAsync(node.Port);
    }

    public string Endpoint => $"http://{listener.LocalEndpoint}";

    public int DroppedBytes => Volatile.Read(ref droppedBytes);

    /// <summary>The time at which the last bytes of a request have passed.</summary>
    public DateTime LastRequest { get; private set; }

    /// <summary>Until the next cut, requests still arrive, but everything that the node sends is lost.</summary>
    public void DropResponses() => dropsResponses = true;

    /// <summary>Resets all connections. New ones work.</summary>
    public void Cut()
    {
        for (int count = sockets.Count; count > 0 && sockets.TryDequeue(out Socket? socket); count--)
        {
            socket.Close(timeout: 0);
        }

        dropsResponses = false;
    }

    public void Dispose()
    {
        listener.Dispose();
        Cut();
    }

    private async Task CopyAsync(Socket from, Socket to, bool isResponse)
    {
        using (from)
        using (to)
        {
            byte[] buffer = new byte[64 * 1024];
            while (await from.ReceiveAsync(buffer) is > 0 and int count)
            {
                LastRequest = isResponse ? LastRequest : DateTime.UtcNow;
                if (isResponse && dropsResponses)
                {
                    Interlocked.Add(ref droppedBytes, count);
                }
                else
                {
                    await to.SendAsync(buffer.AsMemory(0, count));
                }
            }
        }
    }

    private async Task AcceptAsync(int port)
    {
        while (true)
        {
            Socket client = await listener.AcceptSocketAsync();
            var server = new Socket(SocketType.Stream, ProtocolType.Tcp) { NoDelay = true };
            client.NoDelay = true;
            sockets.Enqueue(client);
            await server.ConnectAsync(IPAddress.Loopback, port).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing | ConfigureAwaitOptions.ContinueOnCapturedContext);
            _ = CopyAsync(client, server, isResponse: false);
            _ = CopyAsync(server, client, isResponse: true);
        }
    }
}
