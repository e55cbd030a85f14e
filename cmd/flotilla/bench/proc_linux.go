package bench

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// canInspectProcesses reports whether the CPU time and memory of other processes can be read.
const canInspectProcesses = true

// jiffy is the time unit of /proc/PID/stat. USER_HZ is 100 on every Linux (proc(5)).
const jiffy = 10 * time.Millisecond

// cpuTime returns the total user and system time that the processes have used.
func cpuTime(pids []int) (time.Duration, error) {
	var sum time.Duration
	for _, pid := range pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			return 0, fmt.Errorf("no process %d", pid)
		}
		// The second field, the command name, may contain spaces and parentheses.
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		const utime, stime = 11, 12 // indexes relative to the third field
		if len(fields) <= stime {
			return 0, fmt.Errorf("process %d: short stat", pid)
		}
		for _, field := range []string{fields[utime], fields[stime]} {
			n, err := strconv.ParseInt(field, 10, 64)
			if err != nil {
				return 0, fmt.Errorf("process %d: stat: %w", pid, err)
			}
			sum += time.Duration(n) * jiffy
		}
	}
	return sum, nil
}

// resetPeakMemory resets the peak resident memory of the processes, and reports whether all resets succeeded.
// A reset needs write access to the process's files in /proc. Without a reset, the peak covers the process's
// whole lifetime.
func resetPeakMemory(pids []int) bool {
	done := true
	for _, pid := range pids {
		const peakOnly = "5" // see proc_pid_clear_refs(5)
		if os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte(peakOnly), 0) != nil {
			done = false
		}
	}
	return done
}

// peakMemory returns the sum of the processes' peak resident memory, in bytes.
func peakMemory(pids []int) (sum int64, err error) {
	for _, pid := range pids {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0, fmt.Errorf("no process %d", pid)
		}
		_, rest, found := strings.Cut(string(status), "VmHWM:")
		fields := strings.Fields(rest)
		if !found || len(fields) == 0 {
			return 0, fmt.Errorf("process %d: no peak of memory", pid)
		}
		n, err := strconv.ParseInt(fields[0], 10, 64)
		if err != nil {
			return 0, fmt.Errorf("process %d: status: %w", pid, err)
		}
		sum += n << 10
	}
	return sum, nil
}

// flushDisks writes out the dirty pages of earlier rounds, so that the next target does not pay for
// them.
func flushDisks() { syscall.Sync() }
