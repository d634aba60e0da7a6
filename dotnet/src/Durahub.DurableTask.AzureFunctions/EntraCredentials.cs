using Azure.Core;
using Azure.Identity;
using Durahub.DurableTask.Connection;

namespace Durahub.DurableTask.AzureFunctions;

/// <summary>Gets tokens from Microsoft Entra. An app in Python or Node has no way to pass a callback.</summary>
internal static class EntraCredentials
{
    /// <summary>The scope that Microsoft's SDKs request (R1.14).</summary>
    private static readonly TokenRequestContext Request = new(["https://durabletask.io/.default"]);

    public static TokenCredential Create(EntraSettings settings) => settings.Credential switch
    {
        "ManagedIdentity" => new ManagedIdentityCredential(
            settings.ClientId is { } id ? ManagedIdentityId.FromUserAssignedClientId(id) : ManagedIdentityId.SystemAssigned),
        "WorkloadIdentity" => new WorkloadIdentityCredential(WorkloadOptions(settings)),
        "Environment" => new EnvironmentCredential(),
        "AzureCLI" => new AzureCliCredential(),
        "AzurePowerShell" => new AzurePowerShellCredential(),
        "VisualStudio" => new VisualStudioCredential(),
        "InteractiveBrowser" => new InteractiveBrowserCredential(),
        _ => new DefaultAzureCredential(),
    };

    public static Func<CancellationToken, ValueTask<DurahubToken>> TokenProvider(TokenCredential credential) => async cancellation =>
    {
        AccessToken token = await credential.GetTokenAsync(Request, cancellation).ConfigureAwait(false);
        return new DurahubToken(token.Token, token.ExpiresOn);
    };

    /// <summary>The defaults come from the variables that Kubernetes gives to the pod.</summary>
    private static WorkloadIdentityCredentialOptions WorkloadOptions(EntraSettings settings)
    {
        var options = new WorkloadIdentityCredentialOptions();
        options.ClientId = settings.ClientId ?? options.ClientId;
        options.TenantId = settings.TenantId ?? options.TenantId;
        options.TokenFilePath = settings.TokenFilePath ?? options.TokenFilePath;
        return options;
    }
}
