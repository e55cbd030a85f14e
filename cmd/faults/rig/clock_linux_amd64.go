package rig

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// A process asks for the time in the vDSO: code of the kernel in its own memory,
// which is private to it and may be changed by a process that may trace it. No other
// way leads to one process's clocks: time namespaces have no wall clock and are
// for processes yet to come, and a static program loads no library that could
// stand between.

// clocks are how many seconds a process's clocks are ahead of the machine's.
type clocks struct{ wall, monotonic int64 }

// code is clock_gettime for such clocks in machine code: the system call, and
// then, for CLOCK_REALTIME (0) and CLOCK_MONOTONIC (1) alone, the addition.
//
//	mov  $228, %eax
//	syscall
//	cmp  $1, %edi
//	ja   done
//	mov  $wall, %rcx
//	jb   add
//	mov  $monotonic, %rcx
//	add:  add %rcx, (%rsi)
//	done: ret
func (c clocks) code() []byte {
	code := []byte{0xb8, 0xe4, 0, 0, 0, 0x0f, 0x05, 0x83, 0xff, 0x01, 0x77, 0x19, 0x48, 0xb9}
	code = binary.LittleEndian.AppendUint64(code, uint64(c.wall))
	code = append(code, 0x72, 0x0a, 0x48, 0xb9)
	code = binary.LittleEndian.AppendUint64(code, uint64(c.monotonic))
	return append(code, 0x48, 0x01, 0x0e, 0xc3)
}

func clockLacks() string { return "" }

// SetClock steps the node's wall clock to so far ahead of the machine's, until
// its process ends.
func (n *Node) SetClock(ahead time.Duration) error {
	return n.step(func(c *clocks) { c.wall = int64(ahead / time.Second) })
}

// Age makes the node's process older than it is: all timers that were to end in
// that time end now. The wall clock stays.
func (n *Node) Age(by time.Duration) error {
	return n.step(func(c *clocks) { c.monotonic += int64(by / time.Second) })
}

// Leap sets both clocks of any process so far ahead of the machine's.
func Leap(pid int, ahead time.Duration) error {
	return clocks{wall: int64(ahead / time.Second), monotonic: int64(ahead / time.Second)}.set(pid)
}

// LeapAndStop is like Leap, but the process stays stopped until it gets SIGCONT. Several processes can
// thus leap without one seeing the new time while another still has the old.
func LeapAndStop(pid int, ahead time.Duration) error {
	return clocks{wall: int64(ahead / time.Second), monotonic: int64(ahead / time.Second)}.setAndStop(pid)
}

// SetWallClock sets the wall clock of any process so far ahead of the machine's.
func SetWallClock(pid int, ahead time.Duration) error {
	return clocks{wall: int64(ahead / time.Second)}.set(pid)
}

// RunWithWallClock runs a program whose wall clock is so far ahead of the machine's from its first
// instruction on. The program is killed if this process ends.
func RunWithWallClock(cmd *exec.Cmd, ahead time.Duration) error {
	runtime.LockOSThread() // the tracer and the parent of Pdeathsig are this thread
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Ptrace: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	pid := cmd.Process.Pid
	_, err := syscall.Wait4(pid, nil, 0, nil) // a traced process stops at the end of its execve
	if err == nil {
		err = SetWallClock(pid, ahead)
	}
	if err == nil {
		err = syscall.PtraceDetach(pid)
	}
	if err != nil {
		err = errors.Join(err, cmd.Process.Kill())
	}
	return errors.Join(err, cmd.Wait())
}

func (n *Node) step(change func(*clocks)) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.run == nil {
		return fmt.Errorf("%s does not run", n.Name)
	}
	change(&n.run.clocks)
	return n.run.clocks.set(n.run.cmd.Process.Pid)
}

// set changes the code by which a process asks for the time.
func (c clocks) set(pid int) error {
	if err := c.setAndStop(pid); err != nil {
		return err
	}
	return syscall.Kill(pid, syscall.SIGCONT)
}

// setAndStop is like set, but leaves the process stopped if it succeeds.
func (c clocks) setAndStop(pid int) error {
	begin, size, err := awaitVDSO(pid)
	if err != nil {
		return err
	}
	memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer memory.Close()
	library := make([]byte, size)
	if _, err := memory.ReadAt(library, int64(begin)); err != nil {
		return fmt.Errorf("read the vDSO: %w", err)
	}
	code := c.code()
	at, err := function(library, "__vdso_clock_gettime", len(code))
	if err != nil {
		return err
	}
	// No thread may be within the code that changes.
	for range 1000 {
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			return err
		}
		free, err := away(pid, begin, begin+size)
		if err == nil && free {
			_, err = memory.WriteAt(code, int64(begin+at))
			if err == nil {
				return nil
			}
		}
		if err := errors.Join(err, syscall.Kill(pid, syscall.SIGCONT)); err != nil {
			return err
		}
		time.Sleep(time.Millisecond)
	}
	return errors.New("some thread always asks for the time")
}

// execTimeout bounds the wait for a process to finish its execve.
const execTimeout = 30 * time.Second

// awaitVDSO returns the address range of a process's vDSO. exec.Cmd.Start returns in
// the middle of the child's execve: the kernel has replaced the address space and closed
// the close-on-exec files, but it maps the vDSO later.
func awaitVDSO(pid int) (begin, size uint64, err error) {
	for deadline := time.Now().Add(execTimeout); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
		if err != nil {
			return 0, 0, err
		}
		if len(maps) == 0 && isZombie(pid) {
			return 0, 0, errors.New("the process has exited")
		}
		for line := range strings.Lines(string(maps)) {
			var end uint64
			if strings.Contains(line, "[vdso]") {
				_, err := fmt.Sscanf(line, "%x-%x", &begin, &end)
				return begin, end - begin, err
			}
		}
	}
	return 0, 0, fmt.Errorf("the process has no vDSO after %v", execTimeout)
}

// isZombie reports whether a process has exited but its parent has not waited for it yet.
func isZombie(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err == nil && bytes.Contains(status, []byte("\nState:\tZ"))
}

// function finds one of at least so many bytes in a shared library.
func function(library []byte, name string, least int) (at uint64, err error) {
	f, err := elf.NewFile(bytes.NewReader(library))
	if err != nil {
		return 0, fmt.Errorf("the vDSO: %w", err)
	}
	symbols, err := f.DynamicSymbols()
	if err != nil {
		return 0, fmt.Errorf("the vDSO: %w", err)
	}
	for _, s := range symbols {
		if s.Name == name && s.Size >= uint64(least) {
			return s.Value, nil
		}
	}
	return 0, fmt.Errorf("the vDSO has no %s of %d bytes", name, least)
}

// away reports whether a stopped process has no thread in that range.
func away(pid int, begin, end uint64) (bool, error) {
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, t := range threads {
		// "NUMBER ... SP PC" in a system call, "-1 SP PC" elsewhere, "running" before it has stopped.
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/syscall", pid, t.Name()))
		if err != nil {
			return false, err
		}
		words := strings.Fields(string(b))
		if len(words) < 3 {
			return false, nil
		}
		pc, err := strconv.ParseUint(words[len(words)-1], 0, 64)
		if err != nil || (pc >= begin && pc < end) {
			return false, err
		}
	}
	return true, err
}
