using System.Globalization;
using System.Net;
using System.Net.Sockets;
using System.Text.Json.Nodes;

namespace Durahub.Tests.Support;

/// <summary>A process of Durahub, with its own data folder and ports.</summary>
public sealed class Node : IDisposable
{
    private static readonly HttpClient Http = new(new SocketsHttpHandler { UseProxy = false });

    // The system takes the ports of connections from a higher range, so a port stays free while its node is down.
    private static int lastPort = 10_100 + (Environment.ProcessId % 20 * 240);

    private readonly (int Http, int Peer) ports = (FreePort(), FreePort());
    private string[] arguments = [];
    private Child? process;

    public string Program { get; init; } = Setup.Durahub;

    public int Port { get; } = FreePort();

    public string Endpoint => $"http://127.0.0.1:{Port}";

    /// <summary>Contains the data folder. A test may put its own files there.</summary>
    public string Folder { get; } = Directory.CreateTempSubdirectory("durahub-").FullName;

    public static async Task<Node> StartAsync(params string[] arguments)
    {
        var node = new Node();
        await node.RunAsync(arguments);
        return node;
    }

    public static async Task<Node[]> StartClusterAsync(params string[] settings)
    {
        Node[] nodes = [new(), new(), new()];
        string members = string.Join(',', nodes.Select((node, index) => $"{index + 1}=127.0.0.1:{node.ports.Peer}"));
        await Task.WhenAll(nodes.Select((node, index) => node.RunAsync(["--node-id", $"{index + 1}", "--initial-cluster", members, .. settings])));
        return nodes;
    }

    public static int FreePort()
    {
        while (true)
        {
            using var listener = new TcpListener(IPAddress.Loopback, Interlocked.Increment(ref lastPort));
            try
            {
                listener.Start();
                return ((IPEndPoint)listener.LocalEndpoint).Port;
            }
            catch (SocketException)
            {
                // Another program has this port.
            }
        }
    }

    /// <summary>Runs a command of <c>durahub</c>, and returns its output.</summary>
    public static async Task<string> CommandAsync(params string[] arguments)
    {
        using var command = new Child(Setup.Durahub, arguments);
        Assert.True(await command.ExitCodeAsync() == 0, command.Log);
        return command.Log;
    }

    public string ConnectionString(string taskHub = "default") => $"Endpoint={Endpoint};TaskHub={taskHub};Authentication=None";

    public async Task RunAsync(params string[] settings)
    {
        arguments = settings;
        string[] data = settings.Contains("--ephemeral") ? [] : ["--data-dir", Path.Combine(Folder, "data")];
        process = new Child(Program, [
            "serve", "--grpc-addr", $"127.0.0.1:{Port}", "--http-addr", $"127.0.0.1:{ports.Http}",
            "--peer-addr", $"127.0.0.1:{ports.Peer}", "--log-format", "json", .. data, .. settings]);
        await process.LineAsync("\"listening\"");
        await Wait.UntilAsync(async () => (await Http.GetAsync($"http://127.0.0.1:{ports.Http}/health")).IsSuccessStatusCode);
    }

    public Task RestartAsync() => RunAsync(arguments);

    public void Kill() => process?.Kill();

    /// <summary>Runs a command of <c>durahub</c> against this node.</summary>
    public Task<string> AskAsync(params string[] command) => CommandAsync([.. command, "--endpoint", Endpoint]);

    /// <summary>Reads from the REST API, which has the data of the dashboard.</summary>
    public async Task<JsonNode> RestAsync(string path) =>
        JsonNode.Parse(await Http.GetStringAsync($"http://127.0.0.1:{ports.Http}/api/v1/{path}"))!;

    /// <summary>Returns the sum of the series of a metric that have this label, such as <c>kind="entity"</c>.</summary>
    public async Task<double> MetricAsync(string name, string label = "") => (await Http.GetStringAsync($"http://127.0.0.1:{ports.Http}/metrics"))
        .Split('\n')
        .Where(line => line.StartsWith(name + "{", StringComparison.Ordinal) && line.Contains(label, StringComparison.Ordinal))
        .Sum(line => double.Parse(line.Split(' ')[^1], CultureInfo.InvariantCulture));

    /// <summary>The command runs the work of all timers on its way, and warns if it has not waited for some.</summary>
    public Task RunUntilIdleAsync() => Wait.UntilAsync(async () => !(await AskAsync("time", "advance", "2s")).Contains("work was still running"));

    public void Dispose()
    {
        Kill();
        Directory.Delete(Folder, recursive: true);
    }
}
