using Google.Protobuf;
using Grpc.Core;

namespace Durahub.DurableTask.Connection;

/// <summary>Reads the reason of an error (R10.14).</summary>
internal static class Reasons
{
    /// <summary>Returns null if the error comes from the connection or a proxy.</summary>
    public static string? Reason(this RpcException error)
    {
        try
        {
            return P.ErrorDetails.Parser.ParseFrom(error.Trailers.GetValueBytes("grpc-status-details-bin") ?? []).Details
                .Where(it => it.TypeUrl.EndsWith("/google.rpc.ErrorInfo", StringComparison.Ordinal))
                .Select(it => P.ErrorInfo.Parser.ParseFrom(it.Value))
                .FirstOrDefault(it => it.Domain == "durahub")?.Reason;
        }
        catch (InvalidProtocolBufferException)
        {
            return null;
        }
    }

    /// <summary>A missing task hub has the same code (R1.9).</summary>
    public static bool IsMissingInstance(this RpcException error) => error.Reason() == "INSTANCE_NOT_FOUND";
}
