package transfer

import "time"

const (
	// Header carries the ID of a transfer.
	Header = "Flotilla-Transfer"
	// Path is the route that continues a transfer.
	Path = "/flotilla/v1/transfer"
	// Timeout is how long either end waits for the other, whether a drive stalls or the link is down.
	Timeout = 10 * time.Minute
	// WindowSize is how many bytes either end can send again. It exceeds what the buffers of a connection usually hold.
	WindowSize = 16 << 20

	// An ID must be too long to guess.
	minIDLength, maxIDLength = 20, 64
)
