using System.Net.Security;
using System.Security.Authentication;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;

namespace Durahub.DurableTask.Connection;

/// <summary>Private CAs and client certificates. Each handshake reads the CAs, so they may be replaced at any time.</summary>
internal static class Tls
{
    private const string IdentityFiles = "CertFile and KeyFile";

    private static readonly Oid ServerAuthentication = new("1.3.6.1.5.5.7.3.1");

    /// <summary>Returns the text of <c>CertFile</c>: the client certificate, and then its intermediate CAs.</summary>
    public static string? ReadCertificates(DurahubOptions options) =>
        options.CertFile is { } file ? Read(IdentityFiles, () => File.ReadAllText(file)) : null;

    public static SslClientAuthenticationOptions Options(DurahubOptions options, string? certificates)
    {
        var tls = new SslClientAuthenticationOptions();
        if (options.CaFile is { } caFile)
        {
            // A wrong file should fail now, and not with each connection.
            ReadAuthorities(caFile);
            tls.RemoteCertificateValidationCallback = (_, certificate, sent, errors) =>
                Validate(ReadAuthorities(caFile), (X509Certificate2?)certificate, sent, errors);
        }

        if (certificates is not null)
        {
            tls.ClientCertificateContext = Read(IdentityFiles, () =>
            {
                var chain = new X509Certificate2Collection();
                chain.ImportFromPem(certificates);
                return SslStreamCertificateContext.Create(ReadIdentity(certificates, options.KeyFile), chain, offline: true);
            });
        }

        return tls;
    }

    private static bool Validate(
        X509Certificate2Collection authorities, X509Certificate2? certificate, X509Chain? sent, SslPolicyErrors errors)
    {
        // The errors of the chain refer to the CAs of the system.
        if (certificate is null || (errors & ~SslPolicyErrors.RemoteCertificateChainErrors) != SslPolicyErrors.None)
        {
            throw new AuthenticationException("The server's certificate does not contain the host of Endpoint.");
        }

        using var chain = new X509Chain();
        chain.ChainPolicy.TrustMode = X509ChainTrustMode.CustomRootTrust;
        chain.ChainPolicy.CustomTrustStore.AddRange(authorities);
        chain.ChainPolicy.ExtraStore.AddRange(sent?.ChainPolicy.ExtraStore ?? []);
        chain.ChainPolicy.ApplicationPolicy.Add(ServerAuthentication);
        chain.ChainPolicy.RevocationMode = X509RevocationMode.NoCheck;
        chain.ChainPolicy.DisableCertificateDownloads = true;
        if (!chain.Build(certificate))
        {
            string problems = string.Join(", ", chain.ChainStatus.Select(it => it.Status));
            throw new AuthenticationException($"The server's certificate is not valid for CaFile: {problems}.");
        }

        return true;
    }

    private static X509Certificate2Collection ReadAuthorities(string file) => Read("CaFile", () =>
    {
        var authorities = new X509Certificate2Collection();
        authorities.ImportFromPemFile(file);
        return authorities.Count > 0 ? authorities : throw new CryptographicException($"{file} has no certificate.");
    });

    private static X509Certificate2 ReadIdentity(string certificates, string? keyFile)
    {
        var identity = X509Certificate2.CreateFromPem(certificates, keyFile is null ? certificates : File.ReadAllText(keyFile));
        if (!OperatingSystem.IsWindows())
        {
            return identity;
        }

        // The TLS library of Windows cannot use a key that exists only in memory.
        using (identity)
        {
            return new X509Certificate2(identity.Export(X509ContentType.Pkcs12));
        }
    }

    private static T Read<T>(string option, Func<T> read)
    {
        try
        {
            return read();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or CryptographicException)
        {
            throw new ArgumentException($"Durahub: {option} must be readable and in PEM format. {error.Message}", error);
        }
    }
}
