package isthmus

import (
	"log/slog"
	"strconv"
	"strings"

	clog "github.com/coredns/coredns/plugin/pkg/log"
)

var log = clog.NewWithPlugin(pluginName)

// newLogger returns a logger for packages that use slog. It writes to CoreDNS's log, in that format.
func newLogger() *slog.Logger {
	return slog.New(slog.NewTextHandler(logWriter{}, &slog.HandlerOptions{Level: logLevel{}}))
}

// logLevel leaves out debug lines unless CoreDNS's debug plugin is on.
type logLevel struct{}

func (logLevel) Level() slog.Level {
	if clog.D.Value() {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// logWriter passes the lines of slog's text handler to CoreDNS's log, which adds its own prefix. Each Write is one
// whole line: time=… level=… msg="…" key=value …
type logWriter struct{}

func (logWriter) Write(line []byte) (int, error) {
	fields := strings.SplitN(strings.TrimSpace(string(line)), " ", 3)
	level := fields[1]

	text := strings.TrimPrefix(fields[2], "msg=")
	if quoted, err := strconv.QuotedPrefix(text); err == nil {
		message, _ := strconv.Unquote(quoted) // what QuotedPrefix finds is valid
		text = message + text[len(quoted):]
	}

	switch level {
	case "level=ERROR":
		log.Error(text)
	case "level=WARN":
		log.Warning(text)
	case "level=DEBUG":
		log.Debug(text)
	default:
		log.Info(text)
	}
	return len(line), nil
}
