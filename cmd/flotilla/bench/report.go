package bench

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"
)

// Report is the result of a run. Programs read its JSON, so fields may only be added.
type Report struct {
	Started  time.Time `json:"started"`
	Seconds  float64   `json:"seconds"` // duration of the whole run, including the cleanup
	Machine  Machine   `json:"machine"`
	Settings Settings  `json:"settings"` // with the defaults filled in
	Targets  []Target  `json:"targets"`  // in the order given; ratios are relative to the first
	Results  []Result  `json:"results"`  // ordered by workload, then by target
	Notes    []string  `json:"notes,omitempty"`
}

// Machine describes the machine that ran the client.
type Machine struct {
	OS   string `json:"os"`
	Arch string `json:"arch"`
	CPUs int    `json:"cpus"`
	Go   string `json:"go"`
}

// Target describes one measured registry.
type Target struct {
	Name         string   `json:"name"`
	URLs         []string `json:"urls"` // without credentials
	PIDs         []int    `json:"pids,omitempty"`
	Repositories string   `json:"repositories"` // common prefix of the repositories that the run created
	Remains      *Remains `json:"remains,omitempty"`
}

// Result is the measurement of one workload on one target.
type Result struct {
	Workload string   `json:"workload"`
	Target   string   `json:"target"`
	Unit     string   `json:"unit"`             // MiB/s, req/s, or ms per operation
	Failed   string   `json:"failed,omitempty"` // error message; if set, there are no figures
	Samples  []Sample `json:"samples"`          // one per round

	Median float64 `json:"median"`          // median of the sample values
	Spread float64 `json:"spread_percent"`  // half the range of the sample values, in percent of the median
	Ratio  float64 `json:"ratio,omitempty"` // median of the per-round ratios to the first target; above 1 is better, also for times
	P50    float64 `json:"p50_ms,omitempty"`
	P99    float64 `json:"p99_ms,omitempty"` // P50 and P99 are medians of the per-round latency percentiles, in workloads that count requests
	Server *Server `json:"server,omitempty"` // set only if process IDs were given
}

// Server is the resource usage of a target's processes over all rounds.
type Server struct {
	CPU            float64 `json:"cpu"`
	CPUUnit        string  `json:"cpu_unit"` // s/GiB in workloads that move content, otherwise µs/op
	PeakBytes      int64   `json:"peak_resident_bytes"`
	PeakSinceStart bool    `json:"peak_since_start,omitempty"` // the peak could not be reset, and covers the lifetime of the process
}

// Sample is the measurement of one round.
type Sample struct {
	Value      float64 `json:"value"`
	Seconds    float64 `json:"seconds"`
	Operations int     `json:"operations"`
	Bytes      int64   `json:"bytes,omitempty"` // bytes of content transferred, in workloads that move content
	P50        float64 `json:"p50_ms,omitempty"`
	P99        float64 `json:"p99_ms,omitempty"`
	CPUSeconds float64 `json:"server_cpu_seconds,omitempty"`
	PeakBytes  int64   `json:"server_peak_bytes,omitempty"`
}

// summarize computes the statistics from the samples. baseline holds the first target's samples.
func (r *Result) summarize(u unit, baseline []Sample) {
	if r.Failed != "" {
		return
	}
	var values, p50, p99 []float64
	for _, s := range r.Samples {
		values = append(values, s.Value)
		p50 = append(p50, s.P50)
		p99 = append(p99, s.P99)
	}
	r.Median, r.Spread = median(values), spreadPercent(values)
	r.P50, r.P99 = median(p50), median(p99)
	r.Ratio = pairedRatio(u, r.Samples, baseline)
	if r.Server != nil {
		r.Server.summarize(u, r.Samples)
	}
}

func (s *Server) summarize(u unit, samples []Sample) {
	var cpu float64
	var bytes int64
	var ops int
	for _, sample := range samples {
		cpu += sample.CPUSeconds
		bytes += sample.Bytes
		ops += sample.Operations
		s.PeakBytes = max(s.PeakBytes, sample.PeakBytes)
	}
	if u != rate && bytes > 0 {
		s.CPU = cpu / (float64(bytes) / float64(gib))
		s.CPUUnit = "s/GiB"
	} else {
		s.CPU = cpu * 1e6 / float64(max(ops, 1))
		s.CPUUnit = "µs/op"
	}
}

func (r *Report) write(out io.Writer, asJSON bool) error {
	if asJSON {
		enc := json.NewEncoder(out)
		enc.SetIndent("", "  ")
		return enc.Encode(r)
	}
	return r.writeTable(out)
}

func (r *Report) writeTable(out io.Writer) error {
	head := []string{"WORKLOAD", "REGISTRY", "MEDIAN", "SPREAD", "RATIO", "P50 ms", "P99 ms"}
	processes, sinceStart := false, false
	for _, res := range r.Results {
		processes = processes || res.Server != nil
		sinceStart = sinceStart || (res.Server != nil && res.Server.PeakSinceStart)
	}
	if processes {
		head = append(head, "SERVER CPU", "PEAK MEMORY")
	}
	rows := [][]string{head}
	last := ""
	for _, res := range r.Results {
		name := res.Workload
		if name == last {
			name = ""
		}
		last = res.Workload
		rows = append(rows, append([]string{name, res.Target}, res.tableCells(len(head)-2)...))
	}
	text := alignColumns(rows) + fmt.Sprintf("\nSPREAD: half the range of the rounds. RATIO: to %s, median of the rounds' own ratios, above 1 is better.\n", r.Targets[0].Name)
	if sinceStart {
		text += "PEAK MEMORY with *: since the process started; resetting it was not permitted.\n"
	}
	for _, note := range r.Notes {
		text += note + "\n"
	}
	_, err := io.WriteString(out, text)
	return err
}

// tableCells returns the n cells that follow the two name columns, or one cell with the error.
func (r *Result) tableCells(n int) []string {
	if r.Failed != "" {
		return []string{"failed: " + r.Failed}
	}
	cells := make([]string, n)
	cells[0], cells[1], cells[2] = formatFigure(r.Median)+" "+r.Unit, fmt.Sprintf("±%.0f%%", r.Spread), "-"
	if r.Ratio > 0 {
		cells[2] = fmt.Sprintf("%.2f", r.Ratio)
	}
	if r.P50 > 0 {
		cells[3], cells[4] = formatFigure(r.P50), formatFigure(r.P99)
	}
	if s := r.Server; s != nil {
		cells[5] = formatFigure(s.CPU) + " " + s.CPUUnit
		cells[6] = formatFigure(float64(s.PeakBytes)/float64(mib)) + " MiB"
		if s.PeakSinceStart {
			cells[6] += " *"
		}
	}
	return cells
}

// alignColumns formats rows as a table, with names aligned left and figures right. The last cell of
// a short row is an error message, and does not affect the column widths.
func alignColumns(rows [][]string) string {
	const names = 2
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			if len(row) == len(widths) || i < names {
				widths[i] = max(widths[i], utf8.RuneCountInString(cell))
			}
		}
	}
	var text strings.Builder
	for _, row := range rows {
		var line strings.Builder
		for i, cell := range row {
			pad := strings.Repeat(" ", max(widths[i]-utf8.RuneCountInString(cell), 0))
			switch {
			case i < names:
				line.WriteString(cell + pad + "  ")
			case len(row) < len(widths):
				line.WriteString(cell)
			default:
				line.WriteString(pad + cell + "  ")
			}
		}
		text.WriteString(strings.TrimRight(line.String(), " ") + "\n")
	}
	return text.String()
}

// formatFigure formats v with at least three significant digits.
func formatFigure(v float64) string {
	switch {
	case v >= 99.95: // would round to 100.0
		return fmt.Sprintf("%.0f", v)
	case v >= 9.995:
		return fmt.Sprintf("%.1f", v)
	default:
		return fmt.Sprintf("%.2f", v)
	}
}
