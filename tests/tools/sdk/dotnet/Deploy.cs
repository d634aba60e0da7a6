using Microsoft.DurableTask;

/// <summary>The worker of tests/tools/deploys: <c>Programs --deploy VERSION ENDPOINT</c>. It has only <c>eternal</c>.</summary>
internal static class Deploy
{
    public static async Task RunAsync(Hub hub, string version)
    {
        await hub.StartWorkerAsync(tasks => tasks
            .AddActivityFunc("check", _ => Console.WriteLine("run check"))
            .AddActivityFunc("validate", _ => Console.WriteLine("run validate"))
            .AddOrchestratorFunc<string>("eternal", (context, mode) => EternalAsync(context, mode, version)));
        Console.WriteLine("started");
        await Console.OpenStandardInput().CopyToAsync(Stream.Null);
    }

    private static async Task EternalAsync(TaskOrchestrationContext context, string mode, string version)
    {
        if (mode == "next")
        {
            await context.CallActivityAsync("check");
            return;
        }

        Task validating = context.CallActivityAsync("validate");
        if (version == "throws")
        {
            if (mode == "continues")
            {
                context.ContinueAsNew("next");
                return;
            }

            throw new KeyNotFoundException("currency");
        }

        await validating;
        await context.WaitForExternalEvent<object>("go");
    }
}
