//go:build amd64 || arm64

package disktrace

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// notification and response are the kernel's seccomp_notif and seccomp_notif_resp; see seccomp_unotify(2).
type notification struct {
	id     uint64
	_      [8]byte
	number int32
	_      [12]byte
	args   [6]uint64
}

type response struct {
	id    uint64
	_     int64
	errno int32 // negative
	flags uint32
}

var interceptedCalls = []uint32{
	unix.SYS_FSYNC,
	unix.SYS_FDATASYNC,
	unix.SYS_RENAMEAT,
	unix.SYS_UNLINKAT,
	unix.SYS_UTIMENSAT,
	unix.SYS_FADVISE64,
}

// endMarker is an invalid descriptor, whose sync tells that the operation has returned.
const endMarker = -2

// intercept runs operation on a thread of its own. Each call waits for decide, and takes effect if that returns 0.
func intercept(t testing.TB, root string, operation func() error, decide func(call string) syscall.Errno) error {
	t.Helper()
	var listener int
	var result error
	installed := make(chan error)
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so that the filtered thread ends with the goroutine
		var err error
		listener, err = filterThread()
		installed <- err
		if err == nil {
			defer unix.Fsync(endMarker)
			result = operation()
		}
	}()
	if err := <-installed; err != nil {
		t.Skipf("this kernel or container cannot intercept system calls: %v", err)
	}
	err := answerCalls(listener, root, decide)
	_ = unix.Close(listener) // releases the thread from its last call
	<-done
	if err != nil {
		t.Fatalf("intercept system calls: %v", err)
	}
	return result
}

// filterThread returns a descriptor that receives the calls of the current thread.
func filterThread() (listener int, _ error) {
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the call's number
	for _, number := range interceptedCalls {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: number, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	// A signal would restart a waiting call, which would then be seen twice.
	var signals unix.Sigset_t
	signals.Val[0] = 1<<(unix.SIGURG-1) | 1<<(unix.SIGCHLD-1) | 1<<(unix.SIGPROF-1)
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &signals, nil); err != nil {
		return 0, err
	}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return int(fd), nil
}

func answerCalls(listener int, root string, decide func(call string) syscall.Errno) error {
	memory, err := os.Open("/proc/self/mem")
	if err != nil {
		return err
	}
	defer memory.Close()
	for {
		var n notification
		err := callIoctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n))
		if err == unix.ENOENT { // the call was interrupted, and comes again
			continue
		}
		if err != nil || int32(n.args[0]) == endMarker {
			return err
		}
		r := response{id: n.id, errno: -int32(decide(describeCall(n, memory, root)))}
		if r.errno == 0 {
			r.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
		}
		if err := callIoctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r)); err != nil {
			return err
		}
	}
}

func callIoctl(fd int, request uintptr, arg unsafe.Pointer) error {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(arg)); errno {
		case unix.EINTR:
		case 0:
			return nil
		default:
			return errno
		}
	}
}

// describeCall leaves a path empty if it cannot be resolved, so that the call matches no pattern.
func describeCall(n notification, memory *os.File, root string) string {
	readString := func(address uint64) string {
		b := make([]byte, unix.PathMax)
		_, _ = memory.ReadAt(b, int64(address)) // the mapping may end before the buffer is full
		return unix.ByteSliceToString(b)
	}
	resolve := func(fd uint64, name string) string {
		base := root
		if !filepath.IsAbs(name) {
			dir, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
			name = filepath.Join(dir, name)
			base, _ = filepath.EvalSymlinks(root)
		}
		relative, _ := filepath.Rel(base, name)
		return relative
	}
	switch n.number {
	case unix.SYS_RENAMEAT:
		return "rename " + resolve(n.args[0], readString(n.args[1])) + " " + resolve(n.args[2], readString(n.args[3]))
	case unix.SYS_UNLINKAT:
		return "remove " + resolve(n.args[0], readString(n.args[1]))
	case unix.SYS_UTIMENSAT:
		return "touch " + resolve(n.args[0], readString(n.args[1]))
	case unix.SYS_FADVISE64:
		if n.args[3] == unix.FADV_DONTNEED {
			return "uncache " + resolve(n.args[0], "")
		}
		return "advise " + resolve(n.args[0], "")
	}
	return "sync " + resolve(n.args[0], "")
}
