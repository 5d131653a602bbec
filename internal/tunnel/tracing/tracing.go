//go:build !demo

// Package tracing exports a span for each attempt of a sampled request by OTLP. OpenTelemetry's environment variables configure it.
package tracing

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/contrib/propagators/b3"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/isthmus-dns/isthmus/internal/tunnel/requests"
)

// flushTimeout keeps a dead collector from delaying the shutdown.
const flushTimeout = time.Second

func exporterSetting(name string) string {
	return cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_"+name), os.Getenv("OTEL_EXPORTER_OTLP_"+name))
}

// FromEnvironment returns nil unless an endpoint or the exporter otlp is set. Call flush at the end.
func FromEnvironment(ctx context.Context, log *slog.Logger) (_ requests.Tracer, flush func()) {
	name := strings.ToLower(os.Getenv("OTEL_TRACES_EXPORTER"))
	if strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") || name == "none" || name == "" && exporterSetting("ENDPOINT") == "" {
		return nil, func() {}
	}
	report := func(err error) {
		log.Warn("spans not exported: check the OTEL_ variables and the collector", "error", err)
	}
	exporter, err := newExporter(ctx, name)
	if err != nil {
		report(err)
		return nil, func() {}
	}
	otel.SetErrorHandler(otel.ErrorHandlerFunc(report))
	self, _ := resource.New(ctx, resource.WithAttributes(attribute.String("service.name", "isthmus-tunnel")), resource.WithFromEnv()) // it has what is valid
	options := []sdktrace.TracerProviderOption{sdktrace.WithBatcher(exporter), sdktrace.WithResource(self)}
	if os.Getenv("OTEL_TRACES_SAMPLER") == "" { // the SDK would start a trace for every request
		options = append(options, sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.NeverSample())))
	}
	provider := sdktrace.NewTracerProvider(options...)
	return tracerOf(provider.Tracer("isthmus"), propagatorOf(os.Getenv("OTEL_PROPAGATORS"), log)), func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
		defer cancel()
		_ = provider.Shutdown(ctx)
	}
}

func newExporter(ctx context.Context, name string) (sdktrace.SpanExporter, error) {
	switch protocol := cmp.Or(strings.ToLower(exporterSetting("PROTOCOL")), "http/protobuf"); {
	case name != "" && name != "otlp":
		return nil, fmt.Errorf("exporter %q: want otlp or none", name)
	case protocol == "grpc":
		return otlptracegrpc.New(ctx)
	case protocol == "http/protobuf":
		return otlptracehttp.New(ctx)
	default:
		return nil, fmt.Errorf("protocol %q: want http/protobuf or grpc", protocol)
	}
}

// propagatorOf returns the propagators in a value of OTEL_PROPAGATORS.
func propagatorOf(names string, log *slog.Logger) propagation.TextMapPropagator {
	var all []propagation.TextMapPropagator
	for name := range strings.SplitSeq(strings.ToLower(cmp.Or(names, "tracecontext")), ",") {
		switch strings.TrimSpace(name) {
		case "tracecontext":
			all = append(all, propagation.TraceContext{})
		case "b3":
			all = append(all, b3.New(b3.WithInjectEncoding(b3.B3SingleHeader)))
		case "b3multi":
			all = append(all, b3.New(b3.WithInjectEncoding(b3.B3MultipleHeader)))
		case "baggage", "none", "": // the tunnel forwards baggage like any header
		default:
			log.Warn("propagator ignored: set OTEL_PROPAGATORS to tracecontext, b3, b3multi, baggage or none", "propagator", name)
		}
	}
	return propagation.NewCompositeTextMapPropagator(all...)
}

// methodOf returns a method for a span. One string that is not UTF-8 would fail the export of all spans in its batch.
func methodOf(r *http.Request) string {
	const maxLength = 16
	return strings.ToValidUTF8(r.Method[:min(len(r.Method), maxLength)], "?")
}

func tracerOf(tracer trace.Tracer, propagator propagation.TextMapPropagator) requests.Tracer {
	return func(out *http.Request, service, cluster string, retries int) func(int, string, bool) {
		method := methodOf(out)
		parent := propagator.Extract(out.Context(), propagation.HeaderCarrier(out.Header))
		ctx, span := tracer.Start(parent, method+" "+service, trace.WithSpanKind(trace.SpanKindClient))
		if !span.IsRecording() {
			return nil
		}
		out.Header = out.Header.Clone()
		propagator.Inject(ctx, propagation.HeaderCarrier(out.Header))
		span.SetAttributes(attribute.String("http.request.method", method), attribute.Int("http.request.resend_count", retries),
			attribute.String("isthmus.service", service), attribute.String("isthmus.cluster", cluster))
		return func(status int, grpcCode string, failed bool) {
			if status != 0 {
				span.SetAttributes(attribute.Int("http.response.status_code", status))
			}
			if code, err := strconv.Atoi(grpcCode); err == nil {
				span.SetAttributes(attribute.Int("rpc.grpc.status_code", code))
			}
			if failed {
				span.SetStatus(codes.Error, "")
			}
			span.End()
		}
	}
}
