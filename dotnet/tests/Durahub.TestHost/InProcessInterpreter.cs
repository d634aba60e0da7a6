using Microsoft.Azure.WebJobs.Extensions.DurableTask;

namespace Durahub.TestHost;

/// <summary>Runs a random program with the library for in-process .NET.</summary>
internal sealed class InProcessInterpreter(IDurableOrchestrationContext context, ProgramInput input)
{
    private readonly List<string> notes = [.. input.Notes];

    public async Task<List<string>> RunAsync(ProgramStep[] steps)
    {
        foreach (ProgramStep step in steps)
        {
            notes.Add($"{step.Number}={await RunAsync(step)}");
        }

        return notes;
    }

    private async Task<object?> RunAsync(ProgramStep step)
    {
        string id = input.IdOf(step);
        var entity = new EntityId("Counter", input.Prefix + step.Entity);
        switch (step.Kind)
        {
            case "activity":
                return await context.CallActivityAsync<int>("Flaky", new Input("", id, step.Count));
            case "retry":
                var twice = new RetryOptions(TimeSpan.FromMilliseconds(10), 2);
                return await context.CallActivityWithRetryAsync<int>("Flaky", twice, new Input("", id, step.Count));
            case "parallel":
                IEnumerable<Input> inputs = Enumerable.Range(0, step.Count).Select(it => new Input("", $"{id}.{it}"));
                return (await Task.WhenAll(inputs.Select(it => context.CallActivityAsync<int>("Flaky", it)))).Sum();
            case "timer":
                await context.CreateTimer(context.CurrentUtcDateTime.AddMilliseconds(20), default);
                return null;
            case "event":
                return await context.WaitForExternalEvent<int>("Go");
            case "child":
                return $"({string.Join(' ', await context.CallSubOrchestratorAsync<string[]>("Interpret", id, input.ForChild(step)))})";
            case "start":
                return context.StartNewOrchestration("Interpret", input.ForChild(step), id);
            case "signal":
                context.SignalEntity(entity, step.Operation, input.ForEntity(step));
                return null;
            case "call":
                return await context.CallEntityAsync<object>(entity, step.Operation, input.ForEntity(step));
            case "lock":
                var shared = new EntityId("Counter", input.Prefix + "shared");
                using (await context.LockAsync(entity, shared))
                {
                    int before = await context.CallEntityAsync<int>(shared, "get");
                    await context.CallEntityAsync(entity, step.Operation, step.Number);
                    return await context.CallEntityAsync<int>(shared, "add", step.Number) - before;
                }

            case "status":
                context.SetCustomStatus(step.Count == 0 ? null : $"status {step.Number}");
                return null;
            case "try":
                try
                {
                    await RunAsync(step.Steps);
                    return null;
                }
                catch (Exception error)
                {
                    return $"{error.GetType().Name} {error.InnerException?.GetType().Name} {error.Message.Split('\n')[0]}";
                }

            case "continue":
                context.ContinueAsNew(new ProgramInput(input.Prefix, step.Steps, [.. notes]), preserveUnprocessedEvents: step.Count > 0);
                return null;
            default:
                throw new InvalidOperationException($"{step.Kind} {step.Number}");
        }
    }
}
