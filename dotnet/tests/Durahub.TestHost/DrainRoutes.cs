using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Http;
using Microsoft.AspNetCore.Routing;
using Microsoft.Azure.WebJobs.Host;
using Microsoft.Azure.WebJobs.Host.Executors;
using Microsoft.Extensions.DependencyInjection;

namespace Durahub.TestHost;

/// <summary>A stand-in for the two routes with which the Functions host drains. The drain is that of the real WebJobs library.</summary>
internal static class DrainRoutes
{
    public static void MapDrain(this WebApplication web, string? masterKey, Func<IServiceProvider> services)
    {
        IDrainModeManager Drain() => services().GetRequiredService<IDrainModeManager>();

        RouteGroupBuilder admin = web.MapGroup("/admin/host");
        admin.AddEndpointFilter(async (call, next) =>
            call.HttpContext.Request.Headers["x-functions-key"] == masterKey ? await next(call) : Results.Unauthorized());
        admin.MapPost("/drain", () =>
        {
            _ = Drain().EnableDrainModeAsync(CancellationToken.None);
            return Results.Accepted();
        });
        admin.MapGet("/drain/status", () =>
        {
            int running = services().GetRequiredService<IFunctionActivityStatusProvider>().GetStatus().OutstandingInvocations;
            string state = (Drain().IsDrainModeEnabled, running) switch
            {
                (false, _) => "Disabled",
                (true, 0) => "Completed",
                _ => "InProgress",
            };
            Console.WriteLine($"the drain is {state}");
            return new { State = state, OutstandingInvocations = running };
        });
    }
}
