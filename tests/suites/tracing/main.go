// Command otlp receives traces with OpenTelemetry's own packages, and prints each span as a line of
// JSON. tests/suites/tracing.sh uses it.
package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"flag"
	"log"
	"net"
	"os"
	"strings"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	common "go.opentelemetry.io/proto/otlp/common/v1"
	trace "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
)

type receiver struct {
	collector.UnimplementedTraceServiceServer
}

func main() {
	listen := flag.String("listen", "", "HOST:PORT or unix:PATH")
	cert := flag.String("cert", "", "the certificate, for TLS")
	key := flag.String("key", "", "the key of the certificate")
	flag.Parse()
	var options []grpc.ServerOption
	if *cert != "" {
		secured, err := credentials.NewServerTLSFromFile(*cert, *key)
		if err != nil {
			log.Fatal(err)
		}
		options = append(options, grpc.Creds(secured))
	}
	network := "tcp"
	address, isUnix := strings.CutPrefix(*listen, "unix:")
	if isUnix {
		network = "unix"
	}
	listener, err := net.Listen(network, address)
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer(options...)
	collector.RegisterTraceServiceServer(server, receiver{})
	log.Print("listening")
	log.Fatal(server.Serve(listener))
}

func (receiver) Export(
	ctx context.Context, request *collector.ExportTraceServiceRequest,
) (*collector.ExportTraceServiceResponse, error) {
	headers, _ := metadata.FromIncomingContext(ctx)
	for _, resource := range request.ResourceSpans {
		for _, scope := range resource.ScopeSpans {
			for _, span := range scope.Spans {
				line := describe(span)
				line["resource"] = byKey(resource.Resource.GetAttributes())
				line["headers"] = headers
				if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
					return nil, err
				}
			}
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// describe gives times in microseconds, which jq reads without rounding.
func describe(span *trace.Span) map[string]any {
	return map[string]any{
		"trace":      hex.EncodeToString(span.TraceId),
		"id":         hex.EncodeToString(span.SpanId),
		"parent":     hex.EncodeToString(span.ParentSpanId),
		"state":      span.TraceState,
		"flags":      span.Flags,
		"name":       span.Name,
		"kind":       span.Kind.String(),
		"start":      span.StartTimeUnixNano / 1000,
		"end":        span.EndTimeUnixNano / 1000,
		"status":     span.Status.GetCode().String(),
		"message":    span.Status.GetMessage(),
		"attributes": byKey(span.Attributes),
	}
}

func byKey(attributes []*common.KeyValue) map[string]any {
	values := map[string]any{}
	for _, attribute := range attributes {
		switch value := attribute.Value.GetValue().(type) {
		case *common.AnyValue_StringValue:
			values[attribute.Key] = value.StringValue
		case *common.AnyValue_IntValue:
			values[attribute.Key] = value.IntValue
		default:
			values[attribute.Key] = value
		}
	}
	return values
}
