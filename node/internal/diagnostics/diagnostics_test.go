package diagnostics

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestRecentLogIsBounded(t *testing.T) {
	t.Parallel()
	var recent RecentLog
	log := slog.New(recent.Tee(slog.NewTextHandler(io.Discard, nil))).With("node", "n1")
	log.WithGroup("raft").Info("elected", "note", "two\nlines")
	log.Warn("request", "status", 503)
	log.Debug("hidden")
	long := strings.Repeat("word ", 400)
	for i := range 2 * linesPerRing {
		log.Info("request", "number", i, "a", long, "b", long, "c", long)
	}
	lines := strings.Split(strings.TrimSpace(string(recent.Format())), "\n")
	if len(lines) != linesPerRing+2 {
		t.Fatalf("%d lines", len(lines))
	}
	for i, want := range map[int]string{0: `level=INFO msg=elected node=n1 raft.note="two\nlines"`, 1: "status=503", 2: "number=500 ", linesPerRing + 1: "number=999 "} {
		if !strings.Contains(lines[i], want) || len(lines[i]) > maxLineSize+50 {
			t.Errorf("line %d has %d bytes, and should have %q: %.200s", i, len(lines[i]), want, lines[i])
		}
	}
}

func TestRedaction(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`Get "https://bob:p@ss@a.test/x": EOF`:                                                     `Get "https://***@a.test/x": EOF`,
		`"Get \"https://s3.test/blob?Signature=a&b=c\": reset"`:                                    `"Get \"https://s3.test/blob?***\": reset"`,
		"refused Basic Ym9iOnBhc3M= and Bearer abc.def-ghi":                                        "refused Basic *** and Bearer ***",
		"path=/v2/flr_abcdefghijklmnopqrstuvwxyz/tags":                                             "path=/v2/flr_***/tags",
		"got eyJhbGc.eyJzdWI.c2ln.":                                                                "got eyJ***.",
		`PRIVATE KEY-----\nMIGHAgEAMBMGByqGSM49\nAg==\n-----END`:                                   `PRIVATE KEY-----***-----END`,
		"https://r.test/v2/app@sha256:abc":                                                         "https://r.test/v2/app@sha256:abc",
		shortenValue(strings.Repeat("x", maxValueSize-20) + " https://bob:a-long-password@a.test"): strings.Repeat("x", maxValueSize-20) + " ...",
	} {
		if got := string(redactCredentials([]byte(text))); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestSourceThatHangsIsAbandoned(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	f := readSource(ctx, Source{"status.json", func(context.Context, io.Writer) error {
		cancel()
		<-t.Context().Done()
		return nil
	}})
	if _, err := f.unpack(); err == nil || !strings.Contains(err.Error(), "in time") || f.Name != "status.json" {
		t.Errorf("got the file %q and %v, want status.json and a timeout", f.Name, err)
	}
}

func TestArchiveNamesWhatItLacks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		peers := simnet.Of(t).NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.Host {
			case "failing":
				http.NotFound(w, r)
			case "down":
				panic(http.ErrAbortHandler)
			default:
				_ = json.NewEncoder(w).Encode([]file{packFile("log.txt", []byte(r.Host)), packFile("../x", nil)})
			}
		}))
		simnet.Of(t).StartTLS(peers)
		transport := peers.Client().Transport.(*http.Transport)
		transport.TLSClientConfig.ServerName = "127.0.0.1"
		transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return simnet.Of(t).DialContext(ctx, network, peers.Listener.Addr().String())
		}
		members := []Member{{"failing", "failing"}, {"down", "down"}}
		for id := range strings.FieldsSeq("a b c d e f g h i j") { // more than are asked at once
			members = append(members, Member{id, "twin"})
		}
		c := New(Config{
			Self: Member{"self", "joining"}, ListMembers: func() []Member { return members },
			Client:      peers.Client(),
			NodeSources: []Source{{"status.json", func(context.Context, io.Writer) error { return errors.New("no status") }}},
		})
		var out bytes.Buffer
		if err := c.WriteArchive(t.Context(), &out, 0); err != nil {
			t.Fatal(err)
		}
		files := map[string]string{}
		for in := tar.NewReader(&out); ; {
			h, err := in.Next()
			if err != nil {
				break
			}
			content, _ := io.ReadAll(in)
			files[h.Name] = string(content)
		}
		if len(files) != 10+2+1 || files["nodes/joining/goroutines.txt"] == "" {
			t.Errorf("%d files, want ten logs, two profiles and the summary", len(files))
		}
		for _, want := range []string{"unreadable answer", "it does not answer", "no status", "its name is invalid"} {
			if summary := files[admin.DiagnosticsSummaryFile]; !strings.Contains(summary, want) {
				t.Errorf("no %q in %s", want, summary)
			}
		}
	})
}

func TestFilesAndErrorsAreRedactedBeforeTheyLeaveTheNode(t *testing.T) {
	t.Parallel()
	const signed = "https://s3.test/blob?a=b&Signature=hunter2"
	getURL := func(context.Context) map[string]string { return map[string]string{"url": signed} }
	fail := func(context.Context, io.Writer) error { return errors.New("get " + signed) }
	for _, c := range []struct {
		source Source
		want   string
	}{
		{source: JSONSource("status.json", getURL), want: `"https://s3.test/blob?***"`},
		{source: Source{Name: "status.json", Write: fail}, want: "get https://s3.test/blob?***"},
		{source: JSONSource("heap.pprof", getURL), want: signed}, // a replacement would damage a binary file
	} {
		f := readSource(t.Context(), c.source)
		content, _ := f.unpack()
		if got := string(content) + f.Error; f.Name != c.source.Name || !strings.Contains(got, c.want) {
			t.Errorf("reading %s: got %s with %q, want %q in it", c.source.Name, f.Name, got, c.want)
		}
	}
}
