using Microsoft.DurableTask;
using Microsoft.DurableTask.Entities;

namespace Durahub.TestHost;

/// <summary>Runs a random program with the SDK for isolated .NET.</summary>
internal sealed class IsolatedInterpreter(TaskOrchestrationContext context, ProgramInput input)
{
    private readonly List<string> notes = [.. input.Notes];

    public async Task<List<string>?> RunAsync(ProgramStep[] steps)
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
        var entity = new EntityInstanceId("Counter", input.Prefix + step.Entity);
        var child = new SubOrchestrationOptions(instanceId: id);
        switch (step.Kind)
        {
            case "activity":
                return await context.CallActivityAsync<int>("Flaky", new Input("", id, step.Count));
            case "retry":
                var twice = TaskOptions.FromRetryPolicy(new RetryPolicy(2, TimeSpan.FromMilliseconds(10)));
                return await context.CallActivityAsync<int>("Flaky", new Input("", id, step.Count), twice);
            case "parallel":
                IEnumerable<Input> inputs = Enumerable.Range(0, step.Count).Select(it => new Input("", $"{id}.{it}"));
                return (await Task.WhenAll(inputs.Select(it => context.CallActivityAsync<int>("Flaky", it)))).Sum();
            case "timer":
                await context.CreateTimer(TimeSpan.FromMilliseconds(20), default);
                return null;
            case "event":
                return await context.WaitForExternalEvent<int>("Go");
            case "child":
                return $"({string.Join(' ', await context.CallSubOrchestratorAsync<string[]>("Interpret", input.ForChild(step), child))})";
            case "signal":
                await context.Entities.SignalEntityAsync(entity, step.Operation, input.ForEntity(step));
                return null;
            case "call":
                return await context.Entities.CallEntityAsync<object>(entity, step.Operation, input.ForEntity(step));
            case "lock":
                var shared = new EntityInstanceId("Counter", input.Prefix + "shared");
                await using (await context.Entities.LockEntitiesAsync(entity, shared))
                {
                    int before = await context.Entities.CallEntityAsync<int>(shared, "get");
                    await context.Entities.CallEntityAsync(entity, step.Operation, step.Number);
                    return await context.Entities.CallEntityAsync<int>(shared, "add", step.Number) - before;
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
                    return $"{error.GetType().Name} {(error as TaskFailedException)?.FailureDetails.ErrorType} {error.Message.Split('\n')[0]}";
                }

            case "continue":
                context.ContinueAsNew(new ProgramInput(input.Prefix, step.Steps, [.. notes]), preserveUnprocessedEvents: step.Count > 0);
                return null;
            default:
                throw new InvalidOperationException($"{step.Kind} {step.Number}");
        }
    }
}
