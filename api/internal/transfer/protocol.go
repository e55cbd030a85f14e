package transfer

import "time"

const (
	// Header carries the ID of a transfer.
	Header = "Flotilla-Transfer"
	// Path is the route that continues a transfer.
	Path = "/flotilla/v1/transfer"
	// Timeout is how long either end waits for the other, whether a drive stalls or the link is down.
	Timeout = 10 * time.Minute
	// UploadWindowSize is how many bytes a client can send again. It asks the node how far that is, and stays within them.
	UploadWindowSize = 16 << 20
	// responseWindowSize is how many bytes a node can send again. It exceeds what Linux buffers for a connection through a
	// proxy: 32 MiB for receiving, and 4 MiB at each sender.
	responseWindowSize = 48 << 20
	// The responses of a node share responseWindowSize bytes of memory, but each has at least minResponseMemory. The
	// disk has the rest.
	minResponseMemory = 16 << 20

	// An ID must be too long to guess.
	minIDLength, maxIDLength = 20, 64
)
