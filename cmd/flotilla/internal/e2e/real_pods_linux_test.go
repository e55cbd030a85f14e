package e2e

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/mirroragent"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// recordedStep is a line that the case "pods" of deploy/test/kube has recorded. One of its fields is set.
type recordedStep struct {
	Push    *recordedPush
	Cluster *recordedCluster
	Command *recordedCommand
}

// recordedPush is the push of an index, whose only layer is an empty archive.
type recordedPush struct {
	At        string   // "centre" or "upstream"
	Image     string   // REPOSITORY:TAG
	Documents []string // the index, its manifests and their configs
}

// recordedCluster is what the API server has listed.
type recordedCluster struct{ Pods, CronJobs []json.RawMessage }

// recordedCommand is a command with the outcome that it had on the real cluster.
type recordedCommand struct {
	At      string // "centre" or "site"
	Line    string
	Code    int
	Pattern string // must match the output, or must not if it begins with "!"
}

// podsReplay is the centre, the site and the upstream of the recording.
type podsReplay struct {
	*releaseCentre
	site      *releaseCentre
	upstream  *registrytest.Server
	stopAgent func()
}

// TestVerdictsOnPodsOfARealCluster passes the pods of a real Kubernetes through the agent to a site and its centre,
// whose commands must give the verdicts that they gave there.
func TestVerdictsOnPodsOfARealCluster(t *testing.T) {
	if runtime.GOARCH != "amd64" {
		t.Skip("the agent reports its own architecture, and the recorded images are for amd64")
	}
	t.Parallel()
	r := startPodsReplay(t)
	recording, err := os.ReadFile("testdata/real_pods.jsonl")
	r.must(err)

	// The containers must count as ready whatever this machine's clock says.
	recording = regexp.MustCompile(`"\d{4}(-\d\d-\d\dT)`).ReplaceAll(recording, []byte(`"2000$1`))

	for line := range bytes.Lines(recording) {
		var step recordedStep
		r.must(json.Unmarshal(line, &step))
		switch {
		case step.Push != nil:
			r.pushRecorded(*step.Push)
		case step.Cluster != nil:
			r.restartAgent(*step.Cluster)
		case step.Command != nil:
			r.awaitOutcome(*step.Command)
		default:
			t.Fatalf("the recording has the unknown step %.100s", line)
		}
	}
}

func startPodsReplay(t *testing.T) *podsReplay {
	r := &podsReplay{releaseCentre: &releaseCentre{T: t, bin: build(t)}, stopAgent: func() {}}
	data := t.TempDir()
	r.addr = serve(t, r.bin, "--data", data).addr
	r.secretFile = filepath.Join(data, "mesh.secret")
	r.ok("robot add root --admin")
	r.addRobot("ci")
	r.apply(`rules: [{who: [ci], repositories: ["**"], allow: [pull, push]}]`)
	r.site = r.startSite("shop-7", "app/**", "--registry-name", "centre.test:7443")

	var err error
	r.upstream, err = registrytest.Start(registrytest.Plain)
	r.must(err)
	t.Cleanup(func() { _ = r.upstream.Close() })
	r.site.ok("upstream add upstream.test --url " + r.upstream.URL)
	return r
}

func (r *podsReplay) pushRecorded(push recordedPush) {
	repo, tag, _ := strings.Cut(push.Image, ":")
	byType := map[string][]string{"": {string(make([]byte, 1024))}}
	for _, document := range push.Documents {
		var typed struct{ MediaType string }
		r.must(json.Unmarshal([]byte(document), &typed))
		byType[typed.MediaType] = append(byType[typed.MediaType], document)
	}

	for _, mediaType := range []string{"", oci.TypeImage, oci.TypeIndex} {
		for _, content := range byType[mediaType] {
			var tags []string
			if mediaType == oci.TypeIndex {
				tags = []string{tag}
			}
			switch {
			case push.At == "centre":
				r.uploadToCentre(repo, mediaType, content, tags)
			case mediaType == "":
				r.upstream.Blob(repo, mediaType, []byte(content))
			default:
				r.upstream.Manifest(repo, mediaType, []byte(content), tags...)
			}
		}
	}
}

// uploadToCentre pushes a manifest, or a blob if mediaType is empty.
func (r *podsReplay) uploadToCentre(repo, mediaType, content string, tags []string) {
	d := digest.FromString(content).String()
	method, path := http.MethodPut, "/manifests/"+append(tags, d)[0]
	if mediaType == "" {
		method, path = http.MethodPost, "/blobs/uploads/?digest="+d
	}

	request, err := http.NewRequestWithContext(r.Context(), method, "http://"+r.addr+"/v2/"+repo+path, strings.NewReader(content))
	r.must(err)
	request.SetBasicAuth("ci", pipelineSecret)
	request.Header.Set("Content-Type", cmp.Or(mediaType, "application/octet-stream"))
	response, err := http.DefaultClient.Do(request)
	r.must(err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusCreated {
		r.Fatalf("%s %s of %s: %s, want 201", method, path, repo, response.Status)
	}
}

// restartAgent replaces the machine's agent by one whose API server lists this cluster.
func (r *podsReplay) restartAgent(cluster recordedCluster) {
	r.stopAgent()
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if err := cluster.serveList(w, request); err != nil {
			r.Errorf("the agent has asked for %s: %v", request.URL, err)
		}
	}))
	root := r.TempDir()
	caFile, tokenFile := filepath.Join(root, "ca.crt"), filepath.Join(root, "token")
	r.must(os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw}), 0o600))
	r.must(os.WriteFile(tokenFile, []byte("token"), 0o600))

	agent := mirroragent.New(mirroragent.Config{
		Server:     &url.URL{Scheme: "http", Host: r.site.addr},
		Containerd: runtimeconfig.Managed{Root: root, ConfigFile: "/config.toml", HostsDir: "/certs.d", Owner: "the test"},
		Interval:   250 * time.Millisecond,
		Log:        slog.New(slog.NewTextHandler(r.Output(), nil)),
		Kubernetes: &kubeapi.Client{Server: api.URL, CAFile: caFile, TokenFiles: []string{tokenFile}},
		Machine:    "n1",
		Cluster:    "shop-7",
	})
	ctx, cancel := context.WithCancel(r.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = agent.Run(ctx) }) // fails only when it removes a DaemonSet's files

	r.stopAgent = func() {
		cancel()
		running.Wait()
		api.Close()
	}
	r.Cleanup(r.stopAgent)
}

// serveList answers as the API server does, and fails for a request whose answer the recording does not determine.
func (c recordedCluster) serveList(w http.ResponseWriter, request *http.Request) error {
	list := struct {
		Kind  string            `json:"kind"`
		Items []json.RawMessage `json:"items"`
	}{Kind: "List"}

	switch request.URL.Path {
	case "/apis/batch/v1/cronjobs":
		list.Items = c.CronJobs
	case "/api/v1/pods":
		for _, pod := range c.Pods {
			isSelected, err := selectsPod(request.URL.Query(), pod)
			if err != nil {
				return err
			}
			if isSelected {
				list.Items = append(list.Items, pod)
			}
		}
	default:
		return errors.New("the recording has no such list")
	}

	_ = json.NewEncoder(w).Encode(list) // fails only if the agent has stopped
	return nil
}

// selectsPod applies a query's selectors: comparisons of two fields, and the presence of labels.
func selectsPod(query url.Values, encoded json.RawMessage) (isSelected bool, _ error) {
	var pod struct {
		Metadata struct{ Labels map[string]string }
		Spec     struct{ NodeName string }
		Status   struct{ Phase string }
	}
	if err := json.Unmarshal(encoded, &pod); err != nil {
		return false, err
	}
	isComma := func(r rune) bool { return r == ',' }
	var results []bool

	fields := map[string]string{"spec.nodeName": pod.Spec.NodeName, "status.phase": pod.Status.Phase}
	for _, term := range strings.FieldsFunc(query.Get("fieldSelector"), isComma) {
		name, wanted, _ := strings.Cut(term, "=")
		name, isNegated := strings.CutSuffix(name, "!")
		value, isKnown := fields[name]
		if !isKnown {
			return false, fmt.Errorf("the selector %s is not imitated", term)
		}
		results = append(results, (value == wanted) != isNegated)
	}

	for _, term := range strings.FieldsFunc(query.Get("labelSelector"), isComma) {
		if strings.ContainsAny(term, "=! ") {
			return false, fmt.Errorf("the selector %s is not imitated", term)
		}
		_, hasLabel := pod.Metadata.Labels[term]
		results = append(results, hasLabel)
	}
	return !slices.Contains(results, false), nil
}

func (r *podsReplay) awaitOutcome(command recordedCommand) {
	mesh := r.releaseCentre
	if command.At == "site" {
		mesh = r.site
	}
	text, isNegated := strings.CutPrefix(command.Pattern, "!")
	pattern := regexp.MustCompile("(?s)" + text)

	await(r.T, "flotilla "+command.Line, func() error {
		got := runInProcess(r.T, mesh.addr, mesh.secretFile, strings.NewReader(""), command.Line)
		if output := got.stdout + got.stderr; got.code != command.Code || pattern.MatchString(output) == isNegated {
			return fmt.Errorf("exit code %d, want %d and %q:\n%s", got.code, command.Code, command.Pattern, output)
		}
		return nil
	})
}
