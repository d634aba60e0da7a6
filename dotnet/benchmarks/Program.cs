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

const int Count = 2000;
const int Pairs = 5;
using var service = new DurahubOrchestrationService($"Endpoint={endpoint};TaskHub=dtfx");
Contender dtfx = await Contender.DtfxAsync(service);
Contender portable = await Contender.PortableAsync($"Endpoint={endpoint};TaskHub=default");

// The first pair only lets the runtime compile the code.
var ratios = new List<double>();
for (int pair = 0; pair <= Pairs; pair++)
{
    (Result ofDtfx, Result ofPortable) = (await MeasureAsync(dtfx, Count), await MeasureAsync(portable, Count));
    if (pair > 0)
    {
        ratios.Add(ofDtfx.Rate / ofPortable.Rate);
        Console.WriteLine($"DTFx: {ofDtfx}; portable SDK: {ofPortable}; ratio of the rates: {ratios[^1]:F2}");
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
Console.WriteLine($"DTFx on Azurite, an emulator of Azure Storage: {await MeasureAsync(storage, 128)}");
await storage.StopAsync();

static async Task<Result> MeasureAsync(Contender contender, int count)
{
    using var process = Process.GetCurrentProcess();
    (long start, TimeSpan cpuBefore) = (Stopwatch.GetTimestamp(), process.TotalProcessorTime);
    await contender.RunManyAsync(count);
    process.Refresh();
    return new Result(count / Stopwatch.GetElapsedTime(start).TotalSeconds, (process.TotalProcessorTime - cpuBefore) / count);
}
