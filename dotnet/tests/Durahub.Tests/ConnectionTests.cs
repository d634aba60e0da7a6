using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using Azure.Core;
using Azure.Identity;
using DurableTask.Core;
using Durahub.DurableTask;
using Durahub.DurableTask.AzureFunctions;
using Durahub.Tests.Dtfx;
using Durahub.Tests.Functions;
using Grpc.Net.Client;
using Microsoft.DurableTask.Client.Grpc;
using Newtonsoft.Json.Linq;

namespace Durahub.Tests;

/// <summary>Connection strings, TLS, tokens and roles.</summary>
public sealed class ConnectionTests(ConnectionTests.Secured server) : IClassFixture<ConnectionTests.Secured>
{
    [Theory]
    [InlineData("Endpoint=http://a:8080;TaskHub=orders;Authentication=None", "http://a:8080/")]
    [InlineData(" endpoint = http://a:8080/ ; taskhub = orders ;\r\n", "http://a:8080/")]
    [InlineData("\"Endpoint=a.example;TaskHub=orders;Authentication=Managed Identity;ClientID=7\"", "https://a.example/")]
    [InlineData("http://a:1, http://b:2,;TaskHub=orders", "http://a:1/ http://b:2/")]
    public void A_connection_string_is_read_as_people_write_it(string text, string endpoints)
    {
        var options = DurahubOptions.FromConnectionString(text);
        Assert.Equal((endpoints, "orders"), (string.Join(' ', options.Endpoints), options.TaskHub));
    }

    [Theory]
    [InlineData("", "Endpoint is missing")]
    [InlineData("secret", "must have the form")]
    [InlineData("Endpoint=http://a;Tokn=secret", "unknown key \"tokn\"")]
    [InlineData("Endpoint=ftp://a", "must begin with http://")]
    [InlineData("Endpoint=http://me:secret@a", "must not contain a user name")]
    [InlineData("Endpoint=http://a;Authentication=secret", "Authentication must be None")]
    [InlineData("Endpoint=http://a;Authentication=DefaultAzure", "Set DurahubOptions.TokenProvider")]
    [InlineData("Endpoint=http://a;Token=secret;TokenFile=b", "only one of")]
    [InlineData("Endpoint=http://a;TaskHub=orders,Token=secret", "a semicolon must follow")]
    [InlineData("Endpoint=http://a;CaFile=b", "need TLS")]
    [InlineData("Endpoint=https://a;CaFile=/missing.pem", "CaFile must be readable")]
    public void A_wrong_connection_string_gets_a_remedy_and_is_not_repeated(string text, string remedy)
    {
        ArgumentException error = Assert.Throws<ArgumentException>(() => new DurahubOrchestrationService(text));
        Assert.Contains(remedy, error.Message);
        Assert.DoesNotContain("secret", error.ToString());
    }

    [Theory]
    [InlineData("Endpoint=https://localhost:{closed};CaFile={ca};Token={worker}", "Check that the server runs")]
    [InlineData("Endpoint=https://localhost:{port};Token={worker}", "For a private CA, set CaFile")]
    [InlineData("Endpoint=https://localhost:{port};CaFile={other-ca};Token={worker}", "is not valid for CaFile")]
    [InlineData("Endpoint=https://127.0.0.1:{port};CaFile={ca};Token={worker}", "does not contain the host")]
    [InlineData("{tls};Token=durahub_wrong", "Check Token")]
    [InlineData("{tls};TokenFile={worker}", "TokenFile must be the path")]
    [InlineData("{tls};Token={worker};TaskHub=typo", "Task hub not found: typo")]
    [InlineData("{tls};Token={reader}", "A worker needs the role worker")]
    public async Task A_worker_with_a_wrong_connection_says_why_it_cannot_start(string text, string remedy)
    {
        var logs = new Logs();
        DurahubOptions options = server.Options(text);
        (options.RetryTimeout, options.LoggerFactory) = (TimeSpan.Zero, logs);
        await using var app = new DtfxApp(options);
        DurahubException error = await Assert.ThrowsAsync<DurahubException>(() => app.StartAsync());
        Assert.Contains(remedy, error.Message);
        Assert.DoesNotContain("durahub_", error.ToString());
        Assert.Empty(logs.Lines);
    }

    [Fact]
    public async Task The_role_worker_runs_a_host_and_a_client_needs_contributor()
    {
        using FunctionsHost host = await FunctionsHost.StartAsync(
            "in-process", server.Expand("{tls};Token={worker};TaskHub=functions"), "logLevel=Trace");
        await using var client = new DtfxApp(server.Options("{tls};CertFile={cert};KeyFile={key};TaskHub=functions"));
        await client.Client.CreateOrchestrationInstanceAsync("Scenario", "", "job", JObject.Parse("""{"scenario": "timers", "key": ""}"""));
        Assert.Equal("true", await client.OutputAsync("job"));

        FunctionsHost.Answer refusal = await host.PostAsync("orchestrators/Scenario/refused", host.Input("timers", ""));
        Assert.Contains("a client needs the role contributor", refusal.ToString());
        await host.StopAsync();
        Assert.Contains("task hub functions", host.Process.Log);
        Assert.DoesNotContain("durahub_", host.Process.Log);
    }

    [Fact]
    public async Task A_client_certificate_can_change_and_is_sent_with_its_chain()
    {
        string InFolder(string name) => Path.Combine(server.Node.Folder, name);
        DurahubOptions options = server.Options($"{{tls}};CertFile={InFolder("app.crt")};KeyFile={InFolder("app.key")}");
        options.RetryTimeout = TimeSpan.Zero;
        await using var app = new DtfxApp(options);
        Task ReadAsync() => app.Client.GetOrchestrationStateAsync("any");
        Assert.Contains("CertFile", (await Assert.ThrowsAsync<DurahubException>(ReadAsync)).Message);

        await File.AppendAllTextAsync(InFolder("app.crt"), "\r\n" + await File.ReadAllTextAsync(InFolder("team-ca.crt")));
        await Wait.UntilAsync(async () => await Record.ExceptionAsync(ReadAsync) is null);
    }

    [Fact]
    public async Task A_token_file_can_change()
    {
        string file = Path.Combine(server.Node.Folder, "changing.token");
        await File.WriteAllTextAsync(file, "durahub_wrong");
        await using var app = new DtfxApp(server.Options($"{{tls}};TokenFile={file}"));
        await Assert.ThrowsAsync<DurahubException>(() => app.Client.GetOrchestrationStateAsync("any"));

        // Windows saves a text with a byte order mark and this line end.
        await File.WriteAllTextAsync(file, server.Expand("\uFEFFBearer {reader}\r\n"));
        Assert.Null(await app.Client.GetOrchestrationStateAsync("any"));
    }

    [Fact]
    public async Task An_Entra_credential_is_asked_again_only_when_its_token_expires()
    {
        var credential = new Credential(server.Expand("{reader}"));
        DurahubOptions options = server.Options("{tls};Authentication=WorkloadIdentity;ClientID=7");
        Assert.IsType<WorkloadIdentityCredential>(EntraCredentials.Create(options.Entra!));
        options.TokenProvider = EntraCredentials.TokenProvider(credential);
        await using var app = new DtfxApp(options);
        for (int call = 0; call < 5; call++)
        {
            Assert.Null(await app.Client.GetOrchestrationStateAsync("any"));
        }

        Assert.Equal(["https://durabletask.io/.default", "https://durabletask.io/.default"], credential.Scopes);
    }

    [Fact]
    public async Task A_call_skips_the_nodes_that_are_down()
    {
        string down = string.Concat(Enumerable.Repeat("https://localhost:{closed},", 9));
        DurahubOptions options = server.Options($"Endpoint={down}https://localhost:{{port}};CaFile={{ca}};CertFile={{cert}};KeyFile={{key}}");
        options.RetryTimeout = TimeSpan.Zero;
        await using var app = new DtfxApp(options);
        await app.Client.RaiseEventAsync(await app.BeginAsync("Any"), "Go", 1);
        Assert.Equal(OrchestrationStatus.Pending, (await app.Client.GetOrchestrationStateAsync("Any"))?.OrchestrationStatus);
    }

    [Fact]
    public async Task The_portable_SDK_connects_through_a_channel()
    {
        using GrpcChannel channel = DurahubChannel.Create(server.Expand("{tls};CertFile={cert};KeyFile={key};TaskHub=portable"));
        await using var client = new GrpcDurableTaskClient("portable", new GrpcDurableTaskClientOptions { Channel = channel }, new Logs());
        string id = await client.ScheduleNewOrchestrationInstanceAsync("Any");
        await using var app = new DtfxApp(server.Options("{tls};Token={reader};TaskHub=portable"));
        Assert.Equal("Any", (await app.Client.GetOrchestrationStateAsync(id))?.Name);
    }

    /// <summary>A node with TLS, tokens and client certificates.</summary>
    public sealed class Secured : IAsyncLifetime
    {
        private readonly Dictionary<string, string> values = [];

        public Node Node { get; } = new();

        /// <summary>Replaces names in braces with the files, ports and tokens of this server.</summary>
        public string Expand(string text) => values.Aggregate(text, (result, value) => result.Replace($"{{{value.Key}}}", value.Value));

        public DurahubOptions Options(string text) => DurahubOptions.FromConnectionString(Expand(text));

        public async Task InitializeAsync()
        {
            using X509Certificate2 authority = Issue("ca", null);
            Issue("other-ca", null).Dispose();
            Issue("localhost", authority).Dispose();
            Issue("shop", authority).Dispose();
            using X509Certificate2 intermediate = Issue("team-ca", authority);
            Issue("app", intermediate).Dispose();
            string InFolder(string name) => Path.Combine(Node.Folder, name);
            foreach (string role in new[] { "worker", "reader" })
            {
                string[] lines = (await Node.CommandAsync("token", "new", role, "--grants", $"{role}@*")).Split('\n');
                values[role] = lines.Single(line => line.StartsWith("durahub_", StringComparison.Ordinal));
                await File.AppendAllLinesAsync(InFolder("tokens.toml"), lines.SkipWhile(line => line != "[[token]]"));
            }

            (values["port"], values["closed"]) = ($"{Node.Port}", $"{Node.FreePort()}");
            (values["ca"], values["other-ca"], values["cert"], values["key"]) = (InFolder("ca.crt"), InFolder("other-ca.crt"), InFolder("shop.crt"), InFolder("shop.key"));
            values["tls"] = $"Endpoint=https://localhost:{Node.Port};CaFile={InFolder("ca.crt")}";
            await Node.RunAsync(
                "--tls-cert-file", InFolder("localhost.crt"), "--tls-key-file", InFolder("localhost.key"), "--tls-client-ca-file", InFolder("ca.crt"),
                "--auth-mode", "token,certificate", "--auth-tokens-file", InFolder("tokens.toml"), "--auth-grants", "shop=contributor@*,app=reader@*",
                "--task-hubs", "default,functions,portable", "--tls-http=false");
        }

        public Task DisposeAsync()
        {
            Node.Dispose();
            return Task.CompletedTask;
        }

        /// <summary>Writes <c>NAME.crt</c> and <c>NAME.key</c>. The name of a CA ends with "ca".</summary>
        private X509Certificate2 Issue(string name, X509Certificate2? issuer)
        {
            using var key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
            var request = new CertificateRequest($"CN={name}", key, HashAlgorithmName.SHA256);
            var names = new SubjectAlternativeNameBuilder();
            names.AddDnsName(name);
            request.CertificateExtensions.Add(names.Build());
            request.CertificateExtensions.Add(new X509BasicConstraintsExtension(name.EndsWith("ca", StringComparison.Ordinal), false, 0, critical: true));
            X509Certificate2 certificate = issuer is null
                ? request.CreateSelfSigned(DateTimeOffset.UtcNow.AddDays(-1), DateTimeOffset.UtcNow.AddDays(2))
                : request.Create(issuer, issuer.NotBefore, issuer.NotAfter, RandomNumberGenerator.GetBytes(8)).CopyWithPrivateKey(key);
            File.WriteAllText(Path.Combine(Node.Folder, name + ".crt"), certificate.ExportCertificatePem());
            File.WriteAllText(Path.Combine(Node.Folder, name + ".key"), key.ExportPkcs8PrivateKeyPem());
            return certificate;
        }
    }

    /// <summary>The default credential would ask a cloud for its token. The first token of this one has expired.</summary>
    private sealed class Credential(string token) : TokenCredential
    {
        public List<string> Scopes { get; } = [];

        public override AccessToken GetToken(TokenRequestContext requestContext, CancellationToken cancellationToken)
        {
            Scopes.AddRange(requestContext.Scopes);
            return new AccessToken(token, DateTimeOffset.UtcNow.AddHours(Scopes.Count - 1));
        }

        public override ValueTask<AccessToken> GetTokenAsync(TokenRequestContext requestContext, CancellationToken cancellationToken) =>
            new(GetToken(requestContext, cancellationToken));
    }
}
