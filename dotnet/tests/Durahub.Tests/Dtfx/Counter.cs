using System.Globalization;
using DurableTask.Core;
using DurableTask.Core.Entities;
using DurableTask.Core.Entities.OperationFormat;

namespace Durahub.Tests.Dtfx;

/// <summary>An entity whose state is a number.</summary>
public sealed class Counter : TaskEntity
{
    public override Task<EntityBatchResult> ExecuteOperationBatchAsync(EntityBatchRequest operations)
    {
        var batch = new EntityBatchResult { EntityState = operations.EntityState, Results = [], Actions = [] };
        foreach (OperationRequest operation in operations.Operations!)
        {
            batch.Results.Add(Execute(operation, batch));
        }

        return Task.FromResult(batch);
    }

    private static OperationResult Execute(OperationRequest operation, EntityBatchResult batch)
    {
        static int Number(string? json) => int.Parse(json ?? "0", CultureInfo.InvariantCulture);
        switch (operation.Operation)
        {
            case "add":
                batch.EntityState = $"{Number(batch.EntityState) + Number(operation.Input)}";
                break;
            case "forward":
                batch.Actions!.Add(new SendSignalOperationAction { InstanceId = operation.Input!.Trim('"'), Name = "add", Input = "1" });
                break;
            case "start":
                batch.Actions!.Add(new StartNewOrchestrationOperationAction { InstanceId = operation.Input!.Trim('"'), Name = "Started", Version = "", Input = "0" });
                break;
            case "fail":
                return new OperationResult { FailureDetails = new FailureDetails(new InvalidDataException("the account is closed")) };
        }

        return new OperationResult { Result = batch.EntityState };
    }
}
