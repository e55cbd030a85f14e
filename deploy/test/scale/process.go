package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// stepTimeout limits each wait for a node.
const stepTimeout = time.Hour

// process is a node on loopback.
type process struct {
	binary, name, data, secretFile string
	public, peer, gossip           string

	cmd    *exec.Cmd
	exited chan struct{} // closed when cmd has ended
}

// newProcess chooses the ports of a node whose data directory is dir/name.
func newProcess(binary, dir, name string) (*process, error) {
	p := &process{binary: binary, name: name, data: filepath.Join(dir, name)}
	p.secretFile = filepath.Join(p.data, "mesh.secret")
	for _, address := range []*string{&p.public, &p.peer, &p.gossip} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		*address = l.Addr().String()
	}
	return p, os.MkdirAll(p.data, 0o700)
}

// start starts the node, and waits until it serves. The caller must call stop, also after an error.
func (p *process) start(ctx context.Context, flags ...string) error {
	log, err := os.OpenFile(p.data+".log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(p.binary, append([]string{
		"serve", "--name", p.name, "--data", p.data, "--listen", p.public, "--peer-listen", p.peer, "--gossip-listen", p.gossip, "--advertise", "127.0.0.1",
	}, flags...)...)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	p.cmd = cmd
	p.exited = exited
	go func() {
		_ = cmd.Wait() // waitUntil reports an early end
		close(exited)
	}()
	return p.waitUntil(ctx, "it serves", 100*time.Millisecond, func() bool {
		_, err := p.get(ctx, "/readyz")
		return err == nil
	})
}

// stop ends the node if it runs, and returns its peak memory in bytes.
func (p *process) stop() (peakMemory int64) {
	if p.cmd == nil {
		return 0
	}
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	if _, rest, ok := strings.Cut(string(status), "VmHWM:"); ok {
		_, _ = fmt.Sscan(rest, &peakMemory)
	}
	_ = p.cmd.Process.Signal(os.Interrupt)
	select {
	case <-p.exited:
	case <-time.After(time.Minute):
		_ = p.cmd.Process.Kill()
		<-p.exited
	}
	p.cmd = nil
	return peakMemory << 10
}

// client returns a client that also waits for a release that reports no progress.
func (p *process) client() *client.Client {
	return client.New(client.Config{
		Server: "http://" + p.public, Timeout: stepTimeout,
		Token: func() (string, error) { return trust.OperatorToken(p.secretFile, time.Now()) },
	})
}

func (p *process) get(ctx context.Context, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.public+path, nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		err = errors.New(resp.Status)
	}
	return string(body), err
}

// metric returns the value of the metric flotilla_name, or -1 if the node does not tell it.
func (p *process) metric(ctx context.Context, name string) int {
	text, _ := p.get(ctx, "/metrics")
	value := -1.0
	if _, rest, ok := strings.Cut(text, "\nflotilla_"+name+" "); ok {
		_, _ = fmt.Sscan(rest, &value)
	}
	return int(value)
}

// cpuTime returns the user and system time of the process so far, or 0 if it has ended.
func (p *process) cpuTime() (sum time.Duration) {
	const tick = 10 * time.Millisecond // of /proc, on all architectures
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.cmd.Process.Pid))
	if fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:])); len(fields) > 12 {
		for _, field := range fields[11:13] {
			ticks, _ := strconv.Atoi(field)
			sum += time.Duration(ticks) * tick
		}
	}
	return sum
}

// waitUntil checks isMet after each interval. It fails if the node ends, or after stepTimeout.
func (p *process) waitUntil(ctx context.Context, what string, interval time.Duration, isMet func() bool) error {
	for deadline := time.Now().Add(stepTimeout); time.Now().Before(deadline); {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-p.exited:
			log, _ := os.ReadFile(p.data + ".log")
			return fmt.Errorf("node %s ended before %s: %s", p.name, what, log[max(0, len(log)-1000):])
		case <-time.After(interval):
		}
		if isMet() {
			return nil
		}
	}
	return fmt.Errorf("node %s: timed out waiting until %s", p.name, what)
}

// waitUntilQuiet waits until the node uses almost no CPU, and isDone holds. isDone costs the node CPU
// itself, so it is asked last.
func (p *process) waitUntilQuiet(ctx context.Context, what string, isDone func() bool) error {
	const interval, maxShare = 2 * time.Second, 0.03
	last := p.cpuTime()
	return p.waitUntil(ctx, what, interval, func() bool {
		before := last
		last = p.cpuTime()
		return (last-before).Seconds() <= maxShare*interval.Seconds() && isDone()
	})
}
