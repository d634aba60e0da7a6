using Durahub.DurableTask.AzureFunctions;
using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Newtonsoft.Json;

namespace Durahub.Tests.Functions;

/// <summary>The real extension in the process of the tests, with its own server. The orchestrator "Flow" is a lambda.</summary>
public sealed class LambdaApp : ITypeLocator, IAsyncDisposable
{
    /// <summary>An entity that appends each input to its state, and returns the state.</summary>
    public static readonly EntityId Box = new("Box", "2024-01-02T03:04:05.000Z");

    private readonly Node node = new();
    private Func<IDurableOrchestrationContext, Task<object?>> flow = null!;
    private IHost host = null!;

    public IDurableClient Client { get; private set; } = null!;

    public static async Task<LambdaApp> StartAsync(
        Func<IDurableOrchestrationContext, Task<object?>> flow, JsonSerializerSettings? json = null, params string[] serverFlags)
    {
        var app = new LambdaApp { flow = flow };
        await app.node.RunAsync(["--ephemeral", .. serverFlags]);
        return await ConnectAsync(app, app.node.ConnectionString(), json);
    }

    /// <summary>Starts an app that uses another server.</summary>
    public static Task<LambdaApp> StartAsync(string connectionString, Func<IDurableOrchestrationContext, Task<object?>> flow) =>
        ConnectAsync(new LambdaApp { flow = flow }, connectionString, json: null);

    private static async Task<LambdaApp> ConnectAsync(LambdaApp app, string connectionString, JsonSerializerSettings? json)
    {
        app.host = new HostBuilder()
            .ConfigureAppConfiguration(it => it.AddInMemoryCollection([new("DURABLE_TASK_SCHEDULER_CONNECTION_STRING", connectionString)]))
            .ConfigureWebJobs(builder =>
            {
                new DurahubStartup().Configure(builder);
                builder.AddDurableTask(options =>
                {
                    options.LocalRpcEndpointEnabled = false;
                    options.StorageProvider["type"] = "durahub";
                });
                builder.Services.AddSingleton(app).AddSingleton<ITypeLocator>(app);
                if (json is not null)
                {
                    builder.Services.AddSingleton<IMessageSerializerSettingsFactory>(new Serializer(json));
                }
            })
            .Build();
        await app.host.StartAsync();
        await app.host.Services.GetRequiredService<IJobHost>().CallAsync(nameof(LambdaFunctions.Bind));
        return app;
    }

    public IReadOnlyList<Type> GetTypes() => [typeof(LambdaFunctions)];

    public Task UntilAsync(string id, OrchestrationRuntimeStatus status) =>
        Wait.UntilAsync(async () => (await Client.GetStatusAsync(id))?.RuntimeStatus == status);

    public async ValueTask DisposeAsync()
    {
        await host.StopAsync();
        host.Dispose();
        node.Dispose();
    }

    public sealed class LambdaFunctions(LambdaApp app)
    {
        [FunctionName("Box")]
        public static void Append([EntityTrigger] IDurableEntityContext entity)
        {
            switch (entity.OperationName)
            {
                case "throw":
                    throw new FormatException("refused");
                case "length":
                    entity.Return(entity.GetState<string>().Length);
                    break;
                case "too large":
                    entity.Return(new string('x', 2 << 20));
                    break;
                case "remind":
                    entity.SignalEntity(Box, DateTime.UtcNow.AddMinutes(10), "append", "early");
                    break;
                default:
                    entity.SetState($"{entity.GetState<string>()} {entity.GetInput<string>()}".Trim());
                    entity.Return(entity.GetState<string>());
                    break;
            }
        }

        [NoAutomaticTrigger]
        public void Bind([DurableClient] IDurableClient client) => app.Client = client;

        [FunctionName("Flow")]
        public Task<object?> Flow([OrchestrationTrigger] IDurableOrchestrationContext context) => app.flow(context);
    }

    private sealed class Serializer(JsonSerializerSettings settings) : IMessageSerializerSettingsFactory
    {
        public JsonSerializerSettings CreateJsonSerializerSettings() => settings;
    }
}
