using DurableTask.Core;
using DurableTask.Core.Exceptions;
using Durahub.DurableTask;

namespace Durahub.EffectsWorker;

/// <summary>The worker of tests/tools/workers/faults.rs.</summary>
internal static class FaultWorker
{
    /// <summary>Stops the worker when the standard input closes.</summary>
    public static async Task RunAsync(string endpoint, string? tokenFile)
    {
        var options = DurahubOptions.FromConnectionString($"Endpoint=http://{endpoint}");
        options.TokenFile = tokenFile;
        using var worker = new TaskHubWorker(new DurahubOrchestrationService(options));
        worker.AddTaskOrchestrations(
            new NameValueObjectCreator<TaskOrchestration>("load", "", typeof(Load)),
            new NameValueObjectCreator<TaskOrchestration>("retried", "", typeof(Retried)),
            new NameValueObjectCreator<TaskOrchestration>("report", "", typeof(Report)));
        worker.AddTaskActivities(typeof(Step), typeof(Export));
        Saga.AddTo(worker);
        await worker.StartAsync();
        Console.WriteLine("started");
        await Console.OpenStandardInput().CopyToAsync(Stream.Null);
        await worker.StopAsync();
    }

    public static bool HasSignal(string what) => File.Exists(Path.Join(Environment.GetEnvironmentVariable("SIGNALS"), what));

    internal sealed class Step : AsyncTaskActivity<string, bool>
    {
        protected override async Task<bool> ExecuteAsync(TaskContext context, string input)
        {
            Console.WriteLine($"run {input}");
            await Task.Delay(200);
            return HasSignal("load");
        }
    }

    internal sealed class Export : AsyncTaskActivity<string, bool>
    {
        protected override async Task<bool> ExecuteAsync(TaskContext context, string input)
        {
            Console.WriteLine("run export");
            while (!HasSignal("export"))
            {
                await Task.Delay(50);
            }

            return true;
        }
    }

    internal sealed class Load : TaskOrchestration<int, string>
    {
        public override async Task<int> RunTask(OrchestrationContext context, string input)
        {
            int number = 0;
            while (!await context.ScheduleTask<bool>(typeof(Step), $"{context.OrchestrationInstance.InstanceId}/{number}"))
            {
                number++;
            }

            return number;
        }
    }

    internal sealed class Retried : TaskOrchestration<string, string>
    {
        public override async Task<string> RunTask(OrchestrationContext context, string input)
        {
            try
            {
                return await context.ScheduleWithRetry<string>(typeof(Export), new RetryOptions(TimeSpan.FromMilliseconds(10), 2), "");
            }
            catch (TaskFailedException error)
            {
                return error.Message;
            }
        }
    }

    internal sealed class Report : TaskOrchestration<bool, string>
    {
        public override Task<bool> RunTask(OrchestrationContext context, string input) => context.ScheduleTask<bool>(typeof(Export), "");
    }
}
