using Durahub.DurableTask.Conversion;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Options;

namespace Durahub.DurableTask.AzureFunctions;

/// <summary>
/// Creates one provider for each pair of connection and task hub. The host also creates the factories of providers that
/// the app does not use, so the constructor must not read any setting.
/// </summary>
internal sealed class ProviderFactory(
    IOptions<DurableTaskOptions> hostOptions,
    IConnectionInfoResolver connections,
    ILoggerFactory loggerFactory,
    IServiceProvider services,
    IEnumerable<IMessageSerializerSettingsFactory> serializers,
    IEnumerable<IConfigureOptions<DurahubOptions>> appChanges) : IDurabilityProviderFactory, IDisposable
{
    public const string ProviderName = "durahub";

    /// <summary>The extension runs <c>callHttp</c> as this activity, but does not list it among the functions.</summary>
    private const string HttpActivity = "BuiltIn::HttpActivity";

    // The Functions host passes only a few categories on to the app's logs.
    private readonly ILogger logger = loggerFactory.CreateLogger("Host.Triggers.DurableTask.Durahub");
    private readonly Dictionary<(string Connection, string TaskHub), Provider> providers = [];

    // The extension announces its gRPC mode, but not its classic mode.
    private bool isClassic = true;

    private Provider? ownProvider;

    public string Name => ProviderName;

    /// <summary>Null in a program that has only clients and no configuration.</summary>
    private IConfiguration? Settings => services.GetService<IConfiguration>();

    public DurabilityProvider GetDurabilityProvider() => GetOwn();

    public DurabilityProvider GetDurabilityProvider(DurableClientAttribute attribute) =>
        Get(attribute.ConnectionName, attribute.TaskHub);

    public void SetUseSeparateQueueForEntityWorkItems(bool newValue)
    {
        lock (providers)
        {
            isClassic = !newValue;
            foreach (Provider provider in providers.Values)
            {
                provider.SetUseSeparateQueueForEntityWorkItems(newValue);
            }
        }
    }

    /// <summary>The extension calls this just before it starts the worker.</summary>
    public void SetRegisteredFunctions(
        IReadOnlyCollection<string> orchestratorNames, IReadOnlyCollection<string> activityNames, IReadOnlyCollection<string> entityNames)
    {
        DurahubOrchestrationService service = GetOwn().Service;
        service.SetNames(new DurahubNames
        {
            Orchestrations = orchestratorNames,
            Activities = [.. activityNames, HttpActivity],
            Entities = entityNames,
            AcceptsUnknown = !hostOptions.Value.FiltersWork(),
        });

        // The functions of in-process .NET go on after their host has begun to stop.
        if (LanguageWorker.Exists)
        {
            service.LanguageWorkerEnds = services.GetService<IApplicationLifetimeWrapper>()?.OnStopping ?? CancellationToken.None;
        }
    }

    public void Dispose()
    {
        lock (providers)
        {
            foreach (Provider provider in providers.Values)
            {
                provider.Service.Dispose();
            }
        }
    }

    /// <summary>Returns the provider of the app's own task hub.</summary>
    private Provider GetOwn()
    {
        lock (providers)
        {
            if (ownProvider is null)
            {
                hostOptions.Value.WarnOfUnusedSettings(Settings, logger);
                ownProvider = Get(connectionName: null, taskHub: null);

                // The extension creates the task hub only for a trigger, and an app may have only clients.
                ownProvider.Service.CreateHubAtFirstCall();
            }

            return ownProvider;
        }
    }

    private Provider Get(string? connectionName, string? taskHub)
    {
        DurableTaskOptions host = hostOptions.Value;
        connectionName = string.IsNullOrEmpty(connectionName) ? host.ConnectionName() : connectionName;

        // The gRPC mode asks for the provider with each call of a client, and most calls name neither.
        (string, string) requested = (connectionName, taskHub ?? "");
        lock (providers)
        {
            if (!providers.TryGetValue(requested, out Provider? provider))
            {
                DurahubOptions options = ReadOptions(connectionName, taskHub);
                provider = providers.Values.FirstOrDefault(it => it.ConnectionName == connectionName && it.TaskHub == options.TaskHub)
                    ?? new Provider(CreateService(options), options, connectionName, host.FiltersWork());
                providers[requested] = provider;
            }

            return provider;
        }
    }

    private DurahubOrchestrationService CreateService(DurahubOptions options) => new(options, logger)
    {
        IsClassic = isClassic,
        AppVersion = hostOptions.Value.DefaultVersion,
        AppFormat = FindAppFormat(),
        StartsDuringOutage = true,
        HasLanguageWorker = LanguageWorker.Exists,
    };

    private AppFormat? FindAppFormat()
    {
        Type known = typeof(IMessageSerializerSettingsFactory);
        if (serializers.LastOrDefault() is not { } factory || factory.GetType().Assembly == known.Assembly)
        {
            return null;
        }

        Type FindType(string name) => known.Assembly.GetType($"{known.Namespace}.{name}") ?? throw new NotSupportedException(
            $"Durahub: this version of Durable Functions lacks the type {name}, which the provider needs for the app's JSON "
            + "settings. Upgrade the package Durahub.DurableTask.AzureFunctions, or use the version that it depends on.");
        return new AppFormat(factory.CreateJsonSerializerSettings(), FindType);
    }

    private DurahubOptions ReadOptions(string connectionName, string? taskHub)
    {
        if (connectionName.Contains('=', StringComparison.Ordinal))
        {
            throw new ArgumentException(
                "Durahub: storageProvider.connectionStringName must be the name of a setting. Put the connection string into this setting.");
        }

        string connectionString = connections.Resolve(connectionName)?.Value ?? throw new ArgumentException(
            $"Durahub: the setting {connectionName} is missing. Set it to a connection string such as "
            + "Endpoint=http://localhost:8080;TaskHub=default, in local.settings.json or as an environment variable.");
        var options = DurahubOptions.FromConnectionString(connectionString);
        options.TaskHub = hostOptions.Value.TaskHub(taskHub, options.TaskHub);
        hostOptions.Value.CopyTo(options, Settings);
        foreach (IConfigureOptions<DurahubOptions> change in appChanges)
        {
            change.Configure(options);
        }

        if (options.Entra is { } entra)
        {
            options.TokenProvider ??= EntraCredentials.TokenProvider(EntraCredentials.Create(entra));
        }

        return options;
    }
}
