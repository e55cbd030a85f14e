package oci

import (
	"context"
	"errors"
	"strings"
	"time"
)

// RoomTimeout limits one wait of a RoomWaiter.
const RoomTimeout = 5 * time.Minute

// RoomWaiter repeats a write that has ended with refusal, for as long as room is about to be made. zone is that of the full
// disk, or "" for this node's. size is the least size of the blob.
type RoomWaiter func(ctx context.Context, zone string, size int64, refusal error, write func() error) error

type roomWaiterKey struct{}

// WithRoomWaiter marks ctx as that of a push or a sync, which would rather wait than fail.
func WithRoomWaiter(ctx context.Context, waiter RoomWaiter) context.Context {
	return context.WithValue(ctx, roomWaiterKey{}, waiter)
}

// AwaitRoom passes a write that has failed for lack of room to the RoomWaiter of ctx. Otherwise it returns result.
func AwaitRoom(ctx context.Context, zone string, size int64, result error, write func() error) error {
	if !IsOutOfRoom(result) {
		return result
	}
	if waiter, ok := ctx.Value(roomWaiterKey{}).(RoomWaiter); ok {
		return waiter(ctx, zone, size, result, write)
	}
	return result
}

// IsOutOfRoom reports whether free space would cure err. A read-only or stalled disk returns ErrDiskFull too, and in the
// answer of another node only the message differs.
func IsOutOfRoom(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Kind == ErrDiskFull.Kind && strings.HasPrefix(e.Message, ErrDiskFull.Message)
}
