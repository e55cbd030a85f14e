package systemd

import (
	"fmt"
	"net"
	"strings"
	"time"
)

const (
	notifyTimeout   = 5 * time.Second // limits the wait for a socket whose queue is full
	maxMessageBytes = 1024            // for one assignment; systemd drops datagrams above 4 KiB
)

// Notify sends assignments such as "READY=1" in one datagram. socket is the value of NOTIFY_SOCKET: a
// path, or an abstract name that begins with @.
func Notify(socket string, assignments ...string) error {
	var message strings.Builder
	for _, a := range assignments {
		// A line feed in a status would begin another assignment, and systemd ignores invalid UTF-8.
		a = strings.ReplaceAll(a[:min(len(a), maxMessageBytes)], "\n", "; ")
		message.WriteString(strings.ToValidUTF8(a, "") + "\n")
	}
	conn, err := net.Dial("unixgram", socket)
	if err == nil {
		defer conn.Close()
		_ = conn.SetWriteDeadline(time.Now().Add(notifyTimeout))
		_, err = conn.Write([]byte(message.String()))
	}
	if err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	return nil
}
