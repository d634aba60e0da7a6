using System.Data.Common;

namespace Durahub.DurableTask.Connection;

/// <summary>What a connection string of the Durable Task Scheduler says about Microsoft Entra.</summary>
internal sealed record EntraSettings(string Credential, string? ClientId, string? TenantId, string? TokenFilePath);

/// <summary>Reads connection strings. No error repeats a value, because it could be a secret in the wrong place.</summary>
internal static class ConnectionString
{
    private const string Example = "Endpoint=http://localhost:8080;TaskHub=default";

    private static readonly string[] Keys =
    [
        "Endpoint", "TaskHub", "Authentication", "Token", "TokenFile", "CaFile", "CertFile", "KeyFile",
        "ClientID", "TenantID", "TokenFilePath", "AdditionallyAllowedTenants",
    ];

    private static readonly string[] EntraCredentials =
    [
        "DefaultAzure", "ManagedIdentity", "WorkloadIdentity", "Environment", "AzureCLI", "AzurePowerShell",
        "VisualStudio", "InteractiveBrowser",
    ];

    public static DurahubOptions Parse(string? text)
    {
        DbConnectionStringBuilder fields = Split(text);
        string? Field(string key) => fields.TryGetValue(key, out object? value) ? (string)value : null;

        var options = new DurahubOptions
        {
            TaskHub = Field("TaskHub"),
            Token = Field("Token"),
            TokenFile = Field("TokenFile"),
            CaFile = Field("CaFile"),
            CertFile = Field("CertFile"),
            KeyFile = Field("KeyFile"),
        };
        string endpoints = Field("Endpoint") ?? throw Invalid($"Endpoint is missing. An example is {Example}.");
        foreach (string endpoint in endpoints.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries))
        {
            options.Endpoints.Add(ParseEndpoint(endpoint));
        }

        string authentication = Field("Authentication")?.Replace(" ", "", StringComparison.Ordinal) ?? "None";
        if (Find(EntraCredentials, authentication) is { } credential)
        {
            options.Entra = new EntraSettings(credential, Field("ClientID"), Field("TenantID"), Field("TokenFilePath"));
        }
        else if (Find(["None", "Token"], authentication) is null)
        {
            throw Invalid($"Authentication must be None, Token or one of {string.Join(", ", EntraCredentials)}.");
        }

        return options;
    }

    private static DbConnectionStringBuilder Split(string? text)
    {
        // Files with variables often keep the quotes around a value.
        text = (text ?? "").Trim();
        if (text is ['"', .., '"'] or ['\'', .., '\''])
        {
            text = text[1..^1];
        }

        if (text.StartsWith("http://", StringComparison.OrdinalIgnoreCase)
            || text.StartsWith("https://", StringComparison.OrdinalIgnoreCase))
        {
            text = "Endpoint=" + text;
        }

        var fields = new DbConnectionStringBuilder();
        try
        {
            fields.ConnectionString = text;
        }
        catch (ArgumentException)
        {
            throw Invalid($"It must have the form {Example}.");
        }

        if (fields.Keys.Cast<string>().FirstOrDefault(key => Find(Keys, key) is null) is { } unknown)
        {
            string shown = unknown.Length <= 30 && unknown.All(char.IsAsciiLetter) ? $" \"{unknown}\"" : "";
            throw Invalid($"It has an unknown key{shown}. The keys are {string.Join(", ", Keys)}.");
        }

        return fields;
    }

    private static Uri ParseEndpoint(string text)
    {
        // An address without a scheme means TLS, as in Microsoft's packages (R1.21).
        string address = text.Contains("://", StringComparison.Ordinal) ? text : "https://" + text;
        return Uri.TryCreate(address, UriKind.Absolute, out Uri? endpoint)
            ? endpoint
            : throw Invalid("Endpoint must be an address such as http://localhost:8080, or several with commas between them.");
    }

    private static string? Find(string[] names, string text) =>
        Array.Find(names, name => name.Equals(text, StringComparison.OrdinalIgnoreCase));

    private static ArgumentException Invalid(string problem) =>
        new("The connection string for Durahub is not valid. " + problem);
}
