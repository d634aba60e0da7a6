using System.Collections.Concurrent;
using System.Net;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Http;
using Microsoft.AspNetCore.Server.Kestrel.Core;
using Microsoft.Extensions.Logging;

namespace Durahub.Tests.Support;

/// <summary>Takes the port of a node that is down, and answers each call with 404.</summary>
public sealed class ProxyWithoutRoutes : IAsyncDisposable
{
    private readonly ConcurrentQueue<string> paths = new();
    private readonly WebApplication app;

    private ProxyWithoutRoutes(Node node)
    {
        WebApplicationBuilder builder = WebApplication.CreateSlimBuilder();
        builder.Logging.ClearProviders();
        builder.WebHost.ConfigureKestrel(it => it.Listen(IPAddress.Loopback, node.Port, port => port.Protocols = HttpProtocols.Http2));
        app = builder.Build();
        app.Run(context =>
        {
            paths.Enqueue(context.Request.Path.ToString());
            context.Response.StatusCode = StatusCodes.Status404NotFound;
            return Task.CompletedTask;
        });
    }

    public static async Task<ProxyWithoutRoutes> StartAsync(Node node)
    {
        var proxy = new ProxyWithoutRoutes(node);
        await proxy.app.StartAsync();
        return proxy;
    }

    public Task UntilRefusedAsync(string method) => Wait.UntilAsync(() => paths.Any(it => it.EndsWith(method, StringComparison.Ordinal)));

    public async ValueTask DisposeAsync()
    {
        await app.StopAsync();
        await app.DisposeAsync();
    }
}
