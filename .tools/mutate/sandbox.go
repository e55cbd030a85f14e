package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	maxMemoryBytes int64 = 3 << 30
	maxFileBytes   int64 = 8 << 30
	maxOutputBytes       = 64 << 10
	tickInterval         = 50 * time.Millisecond
	firstSpareUID        = 1 << 24
)

// sandbox runs a test program whose mutants may write or delete at an empty or wrong path. The working directory is
// in a read-only copy of the checkout, and each run has its own TMPDIR and HOME. Only root can also change the user.
// Each run has its own network, because a mutant may replace a simulated network with the real one.
type sandbox struct {
	buildDir   string // on disk, because a tmpfs may forbid programs
	scratchDir string // in memory where possible
	workDir    string
	program    string
	user       *syscall.Credential // owns no other file; nil unless the command runs as root
	launcher   []string            // precedes each command; nil where no network can be made
}

type limits struct{ cpu, elapsed time.Duration }

type outcome struct {
	verdict verdict // survived if the program succeeded
	cpu     time.Duration
	elapsed time.Duration // without the time in which the machine stood still
	wall    time.Duration
	output  string
	reached []string // numbers of mutants, if none was active
}

func newSandbox(ctx context.Context, testDir string) (*sandbox, error) {
	buildDir, err := os.MkdirTemp("", "mutate")
	if err != nil {
		return nil, err
	}
	scratchDir, err := os.MkdirTemp("/dev/shm", "mutate")
	if err != nil {
		scratchDir = buildDir
	}
	checkout := filepath.Join(scratchDir, "checkout")
	s := &sandbox{
		buildDir:   buildDir,
		scratchDir: scratchDir,
		workDir:    filepath.Join(checkout, testDir),
		program:    filepath.Join(buildDir, "mutants.test"),
	}
	if os.Geteuid() == 0 {
		id := uint32(firstSpareUID + os.Getpid())
		s.user = &syscall.Credential{Uid: id, Gid: id}
	}
	if err := errors.Join(os.Chmod(buildDir, 0o755), os.Chmod(scratchDir, 0o755), copyCheckout(ctx, checkout)); err != nil {
		s.remove()
		return nil, err
	}
	if err := s.isolateNetwork(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "mutate: warning: the mutants can reach this machine's network, because no other can be made:", err)
	}
	return s, nil
}

// isolateNetwork makes later commands run in a network that has only loopback. It needs user namespaces, util-linux and iproute2.
func (s *sandbox) isolateNetwork(ctx context.Context) error {
	// With the capabilities, a mutant could write to the read-only checkout.
	const script = `ip link set lo up && exec setpriv --ambient-caps=-all --inh-caps=-all "$0" "$@"`
	s.launcher = []string{"unshare", "--net", "--map-current-user", "--keep-caps", "sh", "-c", script}
	output, err := s.newCommand(ctx, "true").CombinedOutput()
	if err != nil {
		s.launcher = nil
		return fmt.Errorf("%w: %s", err, output)
	}
	return nil
}

func (s *sandbox) newCommand(ctx context.Context, args ...string) *exec.Cmd {
	args = slices.Concat(s.launcher, args)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = s.workDir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Credential: s.user}
	return cmd
}

func (s *sandbox) remove() {
	removeTree(s.scratchDir)
	removeTree(s.buildDir)
}

// copyCheckout copies more than the package, because some tests read the manual.
func copyCheckout(ctx context.Context, target string) error {
	list, err := runGit(ctx, "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--deduplicate")
	if err != nil {
		return err
	}
	for path := range strings.SplitSeq(list, "\x00") {
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if err := os.MkdirAll(filepath.Join(target, filepath.Dir(path)), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(target, path), content, 0o555); err != nil {
			return err
		}
	}
	return chmodDirs(target, 0o555)
}

func chmodDirs(root string, mode fs.FileMode) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return err
		}
		return os.Chmod(path, mode)
	})
}

func removeTree(root string) {
	if os.RemoveAll(root) == nil {
		return
	}
	if err := errors.Join(chmodDirs(root, 0o700), os.RemoveAll(root)); err != nil {
		fmt.Fprintln(os.Stderr, "mutate:", err)
	}
}

// runProgram runs the test program with the mutant of that number. With 0, it records which ones the run reaches.
func (s *sandbox) runProgram(ctx context.Context, number int, limit limits, args ...string) (outcome, error) {
	home, err := os.MkdirTemp(s.scratchDir, "")
	if err != nil {
		return outcome{}, err
	}
	defer removeTree(home)
	if s.user != nil {
		if err := os.Chown(home, int(s.user.Uid), int(s.user.Gid)); err != nil {
			return outcome{}, err
		}
	}
	output, err := os.Create(filepath.Join(home, "output"))
	if err != nil {
		return outcome{}, err
	}
	defer output.Close()

	script := fmt.Sprintf(`ulimit -t %.0f; ulimit -d %d; ulimit -f %d; exec "$0" "$@"`, limit.cpu.Seconds(), maxMemoryBytes/1024, maxFileBytes/512)
	cmd := s.newCommand(ctx, append([]string{"sh", "-c", script, s.program}, args...)...)
	cmd.Stdout = output
	cmd.Stderr = output
	// Property tests must repeat the cases of the recording, and need not shrink a failure.
	cmd.Env = append(cmd.Environ(), "RAPID_SEED=1", "RAPID_SHRINKTIME=0s", "TMPDIR="+home, "HOME="+home, "MUTATE_ACTIVE="+strconv.Itoa(number))
	logPath := filepath.Join(home, "reached")
	if number == 0 {
		cmd.Env = append(cmd.Env, "MUTATE_LOG="+logPath)
	}
	result, err := superviseProcess(cmd, limit.elapsed)
	if err != nil {
		return outcome{}, err
	}
	text, err := io.ReadAll(io.NewSectionReader(output, 0, maxOutputBytes))
	if err != nil {
		return outcome{}, err
	}
	result.output = string(text)
	if number == 0 && result.verdict == survived {
		log, err := os.ReadFile(logPath)
		if err != nil {
			return outcome{}, fmt.Errorf("the tests do not import the mutated package: %w", err)
		}
		result.reached = strings.Fields(string(log))
	}
	return result, ctx.Err()
}

// superviseProcess runs cmd and ends its process group. It measures the timeout in ticks, which a stalled machine drops.
func superviseProcess(cmd *exec.Cmd, timeout time.Duration) (outcome, error) {
	start := time.Now()
	if err := cmd.Start(); err != nil {
		return outcome{}, err
	}
	defer syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	done := make(chan error)
	go func() { done <- cmd.Wait() }()
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	var result outcome
	for {
		select {
		case <-ticker.C:
			result.elapsed += tickInterval
			if result.elapsed > timeout {
				cmd.Process.Kill()
			}
		case err := <-done:
			result.wall = time.Since(start)
			result.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
			switch {
			case err == nil:
				result.verdict = survived
			case cmd.ProcessState.Exited():
				result.verdict = caught
			default:
				result.verdict = timedOut
			}
			return result, nil
		}
	}
}
