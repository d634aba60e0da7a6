using Microsoft.DurableTask;

/// <summary>The worker of tests/tools/defaults/rolling_deploy.rs: <c>Programs --shop VERSION ENDPOINT</c>.</summary>
internal static class Shop
{
    public static async Task RunAsync(Hub hub, string version)
    {
        string[] activities = version == "old" ? ["charge", "ship"] : ["charge", "ship", "insure", "screen"];
        await hub.StartWorkerAsync(tasks =>
        {
            tasks.AddOrchestratorFunc("order", context => OrderAsync(context, version));
            foreach (string name in activities)
            {
                tasks.AddActivityFunc<string>(name, (_, order) => Console.WriteLine($"run {name} {order}"));
            }
        });
        Console.WriteLine("started");
        await Console.OpenStandardInput().CopyToAsync(Stream.Null);
    }

    private static async Task OrderAsync(TaskOrchestrationContext context, string version)
    {
        if (version == "changed")
        {
            await context.CallActivityAsync("screen", context.InstanceId);
        }

        await context.CallActivityAsync("charge", context.InstanceId);
        string extra = await context.WaitForExternalEvent<string>("extra");
        await context.CallActivityAsync(extra, context.InstanceId);
        await context.WaitForExternalEvent<object>("packed");
        await context.CallActivityAsync("ship", context.InstanceId);
    }
}
