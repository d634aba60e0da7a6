// Compares DTFx on Durahub with the portable SDK and with Azure Storage, and follows the memory of the worker.
// The script `run` in this folder starts the servers.
using System.Diagnostics;
using DurableTask.AzureStorage;
using Durahub.Benchmarks;
using Durahub.DurableTask;

if (args is not [var endpoint, var azurite])
{
    throw new ArgumentException("usage: Durahub.Benchmarks DURAHUB_ENDPOINT AZURITE_CONNECTION_STRING");
}

const int Count = 3000;
const int Pairs = 5;
using var service = new DurahubOrchestrationService($"Endpoint={endpoint};TaskHub=dtfx");
Contender dtfx = await Contender.DtfxAsync(service);
Contender portable = await Contender.PortableAsync($"Endpoint={endpoint};TaskHub=default");

// The first pair only lets the runtime compile the code.
var ratios = new List<double>();
for (int pair = 0; pair <= Pairs; pair++)
{
    (double ofDtfx, double ofPortable) = (await RateAsync(dtfx, Count), await RateAsync(portable, Count));
    if (pair > 0)
    {
        ratios.Add(ofDtfx / ofPortable);
        Console.WriteLine($"orchestrations per second: DTFx {ofDtfx:F0}, portable SDK {ofPortable:F0}, ratio {ratios[^1]:F2}");
    }
}

Console.WriteLine($"median ratio: {ratios.Order().ElementAt(Pairs / 2):F2}");
await portable.StopAsync();

for (int done = 10_000; done <= 50_000; done += 10_000)
{
    await dtfx.RunManyAsync(10_000);
    long heap = GC.GetTotalMemory(forceFullCollection: true);
    Console.WriteLine($"after {done} more orchestrations: heap {heap / 1e6:F1} MB, resident {Environment.WorkingSet / 1e6:F0} MB");
}

await dtfx.StopAsync();

Contender storage = await Contender.DtfxAsync(new AzureStorageOrchestrationService(new AzureStorageOrchestrationServiceSettings
{
    StorageAccountClientProvider = new StorageAccountClientProvider(azurite),
    TaskHubName = "benchmark",
    MaxQueuePollingInterval = TimeSpan.FromMilliseconds(200),
}));
await storage.RunManyAsync(16);
Console.WriteLine($"orchestrations per second: DTFx on Azurite, an emulator of Azure Storage, {await RateAsync(storage, 128):F1}");
await storage.StopAsync();

static async Task<double> RateAsync(Contender contender, int count)
{
    long start = Stopwatch.GetTimestamp();
    await contender.RunManyAsync(count);
    return count / Stopwatch.GetElapsedTime(start).TotalSeconds;
}
