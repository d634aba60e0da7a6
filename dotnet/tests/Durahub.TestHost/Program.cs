// The real Durable extension in a console host, with one of five apps.
//
//   Durahub.TestHost --app in-process|isolated|python|python2|node [--bridge:0 PROGRAM --bridge:1 FILE] [--SETTING VALUE]…
//
// It prints the address of its HTTP port, and stops when its standard input ends. It has these rules of the Functions host:
//
// - Without a host name, the extension gets no webhook address. `--hostName` sets the name as an image does. The default is
//   the host's own address, as with `func start`.
// - A stop takes at most ten seconds. Only a drain before the stop lets longer work end.
// - A restart inside the process first ends the language worker. After `--restartSeconds`, it stops the old job host without
//   a time limit. Another process stands in for the new one.
// - If Node cannot load the app, each call fails with this error. `--loadError` gives its message.
//
// `--functions newer` adds the activity of a later deploy, and `--functions none` leaves only the clients.
using System.Collections.Concurrent;
using System.Diagnostics;
using Durahub.DurableTask.AzureFunctions;
using Durahub.TestHost;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Http;
using Microsoft.AspNetCore.Http.Extensions;
using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.Azure.WebJobs.Extensions.DurableTask.ContextImplementations;
using Microsoft.Azure.WebJobs.Extensions.DurableTask.Options;
using Microsoft.Azure.WebJobs.Host.Config;
using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Newtonsoft.Json;

IConfiguration settings = new ConfigurationBuilder().AddCommandLine(args).Build();
App.Settings = settings;
(string runtime, Type functions) = settings["app"] switch
{
    "in-process" => ("dotnet", typeof(InProcessApp)),
    "isolated" => ("dotnet-isolated", typeof(IsolatedApp)),
    "python2" => ("python", typeof(Python2App)),
    var language => (language!, typeof(BridgedApp)),
};
Environment.SetEnvironmentVariable("FUNCTIONS_WORKER_RUNTIME", runtime);
Environment.SetEnvironmentVariable("FUNCTIONS_WORKER_PROCESS_COUNT", settings["workerProcesses"]);

// With this variable, the extension prints each event for Azure's collector.
Environment.SetEnvironmentVariable("CONTAINER_NAME", null);

// The bridged orchestrators block their threads.
ThreadPool.SetMinThreads(64, 64);

var spans = new ConcurrentQueue<Activity>();
using var listener = new ActivityListener
{
    ShouldListenTo = source => settings.GetValue("spans", true) && source.Name.Contains("DurableTask", StringComparison.Ordinal),
    Sample = (ref ActivityCreationOptions<ActivityContext> _) => ActivitySamplingResult.AllDataAndRecorded,
    ActivityStopped = spans.Enqueue,
};
ActivitySource.AddActivityListener(listener);

WebApplicationBuilder webBuilder = WebApplication.CreateSlimBuilder();
webBuilder.Logging.ClearProviders();
WebApplication web = webBuilder.Build();
web.Urls.Add("http://127.0.0.1:0");
IHost host = null!;
web.MapGet("/hello", () => "Hello over HTTP");
web.MapGet("/attempts", () => App.Attempts);
web.MapGet("/spans/{trace}", (string trace) => spans
    .Where(span => span.TraceId.ToString() == trace)
    .Select(span => new { Name = $"{span.Kind} {span.OperationName}", Id = span.SpanId.ToString(), Parent = span.ParentSpanId.ToString() }));
web.MapGet("/client", async () =>
{
    Task call = host.Services.GetRequiredService<IJobHost>().CallAsync("Client");
    await call.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
    return call.Exception?.InnerException?.GetBaseException().Message.ReplaceLineEndings(" ") ?? App.ClientResult;
});
web.MapGet("/factory/{hub}/{id}", async (string hub, string id) =>
{
    IDurableClient client = host.Services.GetRequiredService<IDurableClientFactory>().CreateClient(new DurableClientOptions { TaskHub = hub });
    return (await client.GetStatusAsync(id)).RuntimeStatus.ToString();
});
web.MapPost("/admin/host/restart", () => { _ = RestartAsync(); });
web.MapDrain(settings["masterKey"], () => host.Services);
web.Map("/runtime/{**path}", ForwardToExtensionAsync);
await web.StartAsync();
string address = web.Urls.Single();

Environment.SetEnvironmentVariable("WEBSITE_HOSTNAME", settings["hostName"] ?? new Uri(address).Authority);
using Bridge? bridge = settings.GetSection("bridge").Get<string[]>() is { } command ? new Bridge(command) : null;
BridgedApp.Bridge = bridge!;

host = new HostBuilder()
    .ConfigureAppConfiguration(configuration => configuration.AddConfiguration(settings))
    .ConfigureWebJobs(builder =>
    {
        // The order is that of extensions.json.
        new DurahubStartup().Configure(builder);
        builder.AddDurableTask();
#pragma warning disable CS0618 // The Functions host still implements this interface.
        builder.Services.AddSingleton<IWebHookProvider, WebHook>();
        builder.Services.AddSingleton<ITypeLocator>(new OnlyTypes(settings["functions"] switch
        {
            "newer" => [functions, typeof(NewerFunctions)],
            "none" => [],
            _ => [functions],
        }));
        if (settings.GetValue("typeNames", false))
        {
            builder.Services.AddSingleton<IMessageSerializerSettingsFactory, TypeNames>();
        }
    })
    .ConfigureLogging(logging => logging
        .AddSimpleConsole(console => console.SingleLine = true)
        .SetMinimumLevel(settings.GetValue("logLevel", LogLevel.Warning))
        .AddFilter("Host.Triggers.DurableTask.Durahub", LogLevel.Information))
    .Build();
using (host)
{
    await host.StartAsync();
    Console.WriteLine($"listening on {address}");
    await Console.OpenStandardInput().CopyToAsync(Stream.Null);
    host.Services.GetRequiredService<IHostApplicationLifetime>().StopApplication();
    try
    {
        await host.StopAsync().WaitAsync(TimeSpan.FromSeconds(10));
    }
    catch (TimeoutException)
    {
        Console.WriteLine("the host has not stopped in time");
        Environment.Exit(0);
    }
}

async Task RestartAsync()
{
    LanguageWorker.End();
    await Task.Delay(TimeSpan.FromSeconds(settings.GetValue("restartSeconds", 1)));
    await host.StopAsync();
    Console.WriteLine("the old job host has stopped");
}

async Task ForwardToExtensionAsync(HttpContext http)
{
    // A start must continue the trace of its header, and not the activity of this web server.
    Activity.Current = null;
    using var body = new StreamReader(http.Request.Body);
    using var request = new HttpRequestMessage(new HttpMethod(http.Request.Method), http.Request.GetEncodedUrl());
    request.Content = new StringContent(await body.ReadToEndAsync(), null, "application/json");
    request.Headers.TryAddWithoutValidation("traceparent", [.. http.Request.Headers.TraceParent]);
    request.Headers.TryAddWithoutValidation("x-ms-continuation-token", [.. http.Request.Headers["x-ms-continuation-token"]]);
    IAsyncConverter<HttpRequestMessage, HttpResponseMessage> extension =
        host.Services.GetServices<IExtensionConfigProvider>().OfType<DurableTaskExtension>().Single();
    using HttpResponseMessage response = await extension.ConvertAsync(request, http.RequestAborted);
    http.Response.StatusCode = (int)response.StatusCode;
    http.Response.ContentType = response.Content.Headers.ContentType?.ToString();
    foreach ((string name, IEnumerable<string> values) in response.Headers)
    {
        http.Response.Headers[name] = values.ToArray();
    }

    await response.Content.CopyToAsync(http.Response.Body);
}

internal sealed class WebHook : IWebHookProvider
{
    public Uri? GetUrl(IExtensionConfigProvider extension) =>
        Environment.GetEnvironmentVariable("WEBSITE_HOSTNAME") is { Length: > 0 } name
            ? new($"http://{name}/runtime/webhooks/durabletask?code=key")
            : null;
}

internal sealed class OnlyTypes(Type[] functions) : ITypeLocator
{
    public IReadOnlyList<Type> GetTypes() => functions;
}

/// <summary>An app's own serializer also writes the messages of entities.</summary>
internal sealed class TypeNames : IMessageSerializerSettingsFactory
{
    public JsonSerializerSettings CreateJsonSerializerSettings() => new()
    {
        TypeNameHandling = TypeNameHandling.All,
        DateFormatHandling = DateFormatHandling.MicrosoftDateFormat,
        DateParseHandling = DateParseHandling.None,
    };
}
