using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.Azure.WebJobs.Extensions.DurableTask.ContextImplementations;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.DependencyInjection.Extensions;
using Microsoft.Extensions.Options;

namespace Durahub.DurableTask.AzureFunctions;

/// <summary>Registers the provider in an app that has no Functions host.</summary>
public static class DurahubServiceCollectionExtensions
{
    /// <summary>
    /// Registers an <see cref="IDurableClientFactory"/> whose clients call Durahub. The <c>ConnectionName</c> of a client
    /// names the setting with the connection string.
    /// </summary>
    /// <param name="services">The services of a web app or another program.</param>
    /// <returns>The same services.</returns>
    public static IServiceCollection AddDurahubClientFactory(this IServiceCollection services)
    {
        services.AddDurableClientFactory();
        services.Configure<DurableTaskOptions>(options => options.StorageProvider["type"] = ProviderFactory.ProviderName);
        services.AddDurahubProvider();
        return services;
    }

    internal static void AddDurahubProvider(this IServiceCollection services)
    {
        services.TryAddEnumerable(ServiceDescriptor.Singleton<IDurabilityProviderFactory, ProviderFactory>());

        // The extension's own client factory takes the provider that was registered last, whatever host.json says.
        services.AddSingleton<IDurableClientFactory>(provider =>
        {
            DurableTaskOptions options = provider.GetRequiredService<IOptions<DurableTaskOptions>>().Value;
            string type = options.Setting("type") ?? "AzureStorage";
            IDurabilityProviderFactory factory = provider.GetServices<IDurabilityProviderFactory>()
                .FirstOrDefault(it => it.Name.Equals(type, StringComparison.OrdinalIgnoreCase))
                ?? throw new InvalidOperationException($"No storage provider has the type {type}. Check storageProvider.type.");
            return ActivatorUtilities.CreateInstance<DurableClientFactory>(provider, factory);
        });
    }
}
