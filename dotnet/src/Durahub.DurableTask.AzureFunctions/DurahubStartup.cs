using Durahub.DurableTask.AzureFunctions;
using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Hosting;

[assembly: WebJobsStartup(typeof(DurahubStartup), "Durahub")]

namespace Durahub.DurableTask.AzureFunctions;

/// <summary>Registers the provider. The Functions host finds this class through <c>extensions.json</c>.</summary>
public sealed class DurahubStartup : IWebJobsStartup
{
    /// <inheritdoc/>
    public void Configure(IWebJobsBuilder builder)
    {
        ArgumentNullException.ThrowIfNull(builder);
        builder.Services.AddDurahubProvider();
    }
}
