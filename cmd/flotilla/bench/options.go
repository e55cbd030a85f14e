package bench

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
)

// Options configure a run. A zero field means its default; see Defaults and QuickDefaults.
type Options struct {
	// Targets are the registries, each as [NAME=]URL[,URL...]. Several URLs in one target are nodes
	// of one registry, and the workers are spread over them. A URL may contain user:password, and a
	// path that is prefixed to the repository names.
	Targets []string
	// PIDs lists the local server processes of each target, in the order of Targets: "12", "12,13",
	// or "" for none.
	PIDs        []string
	InsecureTLS bool // accept any certificate
	HTTP2       bool // all workers share one HTTP/2 connection to each node
	// Settle waits after each turn until the processes in PIDs are idle, and counts their CPU time until
	// then. Work that a registry defers would otherwise slow the next target, and be missing from its own.
	Settle bool

	Workloads []string // names from Workloads(); empty means all
	Quick     bool     // use small sizes, which only show that everything works

	Settings

	JSON     bool     // write the Report as JSON instead of a table
	Progress *os.File // gets a progress bar if it is a terminal; may be nil

	network network.Network // the zero value opens sockets; tests in simulated time give their network
}

// Settings are the counts, sizes and durations of a run.
type Settings struct {
	Rounds   int           `json:"rounds"`      // measured rounds of each workload
	Duration time.Duration `json:"duration_ns"` // length of a round in workloads that count requests
	Requests int           `json:"requests"`    // maximum number of requests in such a round
	Workers  int           `json:"workers"`     // concurrent clients, in workloads that have several

	Size      Size `json:"size"`       // blob size in the single-blob push and pull workloads
	Chunk     Size `json:"chunk"`      // size of one PATCH in a chunked push
	Parts     int  `json:"parts"`      // number of blobs in the parallel workloads
	PartSize  Size `json:"part_size"`  // blob size in the parallel workloads
	Range     Size `json:"range"`      // size of one range request
	Tags      int  `json:"tags"`       // number of tags in the repository with many tags
	Page      int  `json:"page"`       // page size of the tag list
	Layers    int  `json:"layers"`     // number of layers in the test image
	LayerSize Size `json:"layer_size"` // size of each layer
	Transfers int  `json:"transfers"`  // layers that are transferred at the same time

	Limit time.Duration `json:"limit_ns"` // timeout for the setup of a cell, and for each of its rounds
}

// Defaults returns the settings of a full run.
func Defaults() Settings {
	return Settings{
		Rounds: 5, Duration: 2 * time.Second, Requests: 50_000, Workers: 8,
		Size: 256 * mib, Chunk: 8 * mib, Parts: 16, PartSize: 16 * mib, Range: 64 * kib,
		Tags: 10_000, Page: 1000, Layers: 10, LayerSize: 4 * mib, Transfers: 4,
		Limit: 5 * time.Minute,
	}
}

// QuickDefaults returns the settings of a run with Options.Quick.
func QuickDefaults() Settings {
	o := Defaults()
	o.Rounds = 3
	o.Duration = 250 * time.Millisecond
	o.Requests = 2000
	o.Size = 16 * mib
	o.Chunk = 2 * mib
	o.Parts = 8
	o.PartSize = 2 * mib
	o.Tags = 500
	o.Page = 100
	o.LayerSize = 512 * kib
	return o
}

// withDefaults returns o with each zero setting replaced by its default.
func (o Options) withDefaults() Options {
	d := Defaults()
	if o.Quick {
		d = QuickDefaults()
	}
	for p, v := range map[*int]int{
		&o.Rounds: d.Rounds, &o.Requests: d.Requests, &o.Workers: d.Workers, &o.Parts: d.Parts,
		&o.Tags: d.Tags, &o.Page: d.Page, &o.Layers: d.Layers, &o.Transfers: d.Transfers,
	} {
		if *p == 0 {
			*p = v
		}
	}
	for p, v := range map[*Size]Size{
		&o.Size: d.Size, &o.Chunk: d.Chunk, &o.PartSize: d.PartSize, &o.Range: d.Range, &o.LayerSize: d.LayerSize,
	} {
		if *p == 0 {
			*p = v
		}
	}
	for p, v := range map[*time.Duration]time.Duration{&o.Duration: d.Duration, &o.Limit: d.Limit} {
		if *p == 0 {
			*p = v
		}
	}
	return o
}

// Check validates the options without contacting a registry, and returns the first error.
func (o Options) Check() error {
	o = o.withDefaults()
	if len(o.Targets) == 0 {
		return errors.New("no registry to measure: give at least one URL")
	}
	if len(o.PIDs) > len(o.Targets) {
		return fmt.Errorf("%d process ids for %d registries", len(o.PIDs), len(o.Targets))
	}
	if o.Settle && len(o.PIDs) == 0 {
		return errors.New("waiting for idle servers needs their process ids")
	}
	for _, n := range []struct {
		name  string
		value int64
	}{
		{"rounds", int64(o.Rounds)}, {"duration", int64(o.Duration)}, {"requests", int64(o.Requests)},
		{"workers", int64(o.Workers)}, {"size", int64(o.Size)}, {"chunk", int64(o.Chunk)},
		{"parts", int64(o.Parts)}, {"part size", int64(o.PartSize)}, {"range", int64(o.Range)},
		{"tags", int64(o.Tags)}, {"page", int64(o.Page)}, {"layers", int64(o.Layers)},
		{"layer size", int64(o.LayerSize)}, {"transfers", int64(o.Transfers)}, {"limit", int64(o.Limit)},
	} {
		if n.value < 0 {
			return fmt.Errorf("%s: %d is negative", n.name, n.value)
		}
	}
	if o.Range > o.PartSize {
		return fmt.Errorf("range of %s in a blob of %s: make the part size larger", o.Range, o.PartSize)
	}
	if _, err := selectWorkloads(o.Workloads); err != nil {
		return err
	}
	_, err := parseTargets(o)
	return err
}

// Size is a number of bytes. It implements pflag.Value.
type Size int64

const (
	kib Size = 1 << 10
	mib Size = 1 << 20
	gib Size = 1 << 30
)

// String formats the size in the largest unit that divides it.
func (s Size) String() string {
	switch {
	case s >= gib && s%gib == 0:
		return fmt.Sprintf("%dGiB", s/gib)
	case s >= mib && s%mib == 0:
		return fmt.Sprintf("%dMiB", s/mib)
	case s >= kib && s%kib == 0:
		return fmt.Sprintf("%dKiB", s/kib)
	default:
		return strconv.FormatInt(int64(s), 10)
	}
}

// Set parses a number of bytes, or a number with KiB, MiB or GiB (or K, M, G).
func (s *Size) Set(text string) error {
	digits := strings.TrimRight(strings.ToLower(text), "kmgib")
	n, err := strconv.ParseInt(digits, 10, 64)
	if err != nil || n <= 0 {
		return fmt.Errorf("%q is not a size such as 65536, 64KiB or 16MiB", text)
	}
	units := map[string]Size{
		"": 1, "b": 1, "k": kib, "kib": kib, "m": mib, "mib": mib, "g": gib, "gib": gib,
	}
	unit, ok := units[strings.ToLower(text[len(digits):])]
	if !ok || n > (1<<40)/int64(unit) {
		return fmt.Errorf("%q is not a size such as 65536, 64KiB or 16MiB, of at most 1024GiB", text)
	}
	*s = Size(n) * unit
	return nil
}

// Type returns the name of the value in a flag's help.
func (s *Size) Type() string { return "size" }

// Workload describes one workload, which is one row of the report.
type Workload struct{ Name, Unit, About string }

// Workloads lists all workloads in the order in which they run.
func Workloads() []Workload {
	var list []Workload
	for _, w := range workloads() {
		list = append(list, Workload{w.name, string(w.unit), w.description})
	}
	return list
}

// selectWorkloads returns the named workloads in run order, or all if names is empty.
func selectWorkloads(names []string) ([]workload, error) {
	all := workloads()
	if len(names) == 0 {
		return all, nil
	}
	for _, name := range names {
		if !slices.ContainsFunc(all, func(w workload) bool { return w.name == name }) {
			var known []string
			for _, w := range all {
				known = append(known, w.name)
			}
			return nil, fmt.Errorf("no workload %q; there are %s", name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(all, func(w workload) bool { return !slices.Contains(names, w.name) }), nil
}
