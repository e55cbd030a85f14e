package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// halfDiskSize is the size of a layer of which two fit withTinyDisk.
const halfDiskSize = 700 << 10

func withTinyDisk(cfg *Config) {
	cfg.Capacity = "2MiB"
	cfg.CacheSize = "80%"
}

func (c *cluster) pollAsSaver(state admin.BucketSaverState) admin.BucketStatus {
	c.t.Helper()
	status, err := c.webhookClient(0).PollBucket(c.t.Context(), state)
	if err != nil {
		c.t.Fatal(err)
	}
	return status
}

// runBesideSaver returns the result of work. Meanwhile it polls, and saves once that has been due for delay.
func (c *cluster) runBesideSaver(b *memoryBucket, delay time.Duration, work func() error) error {
	c.t.Helper()
	c.pollAsSaver(admin.BucketSaverReady)
	done := make(chan error, 1)
	go func() { done <- work() }()
	for dueSince := time.Now(); ; {
		select {
		case err := <-done:
			return err
		case <-time.After(2 * time.Second):
		}
		if !c.pollAsSaver(admin.BucketSaverReady).IsSaveDue {
			dueSince = time.Now()
		} else if time.Since(dueSince) >= delay {
			c.saveToBucket(b)
			dueSince = time.Now()
		}
	}
}

func TestBucketRoomForPushes(t *testing.T) {
	t.Parallel()
	for name, capacityOfLast := range map[string]string{"all disks are full": "2MiB", "only the other nodes are full": "1GiB"} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				count := 0
				c, b := newBucketCluster(t, 3, steady, withTinyDisk, func(cfg *Config) {
					count++
					if count == 3 {
						cfg.Capacity = capacityOfLast
					}
				})
				var images []image
				for i := range 7 {
					img := newImage(halfDiskSize)
					images = append(images, img)
					if err := c.runBesideSaver(b, 20*time.Second, func() error { return c.tryPush(2, "app", fmt.Sprint(i), img) }); err != nil {
						t.Fatalf("push %d: %v", i, err)
					}
				}
				for i, img := range images {
					if err := c.tryPull(i%3, "app", fmt.Sprint(i), img); err != nil {
						t.Errorf("pull %d: %v", i, err)
					}
				}
			})
		})
	}
}

func TestBucketRoomForForwardedChunk(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 2, steady, func(cfg *Config) { cfg.Capacity = "16MiB" })
		c.pushBlob(0, "app", 8<<20)
		content := make([]byte, 8<<20)
		upload := c.do(0, http.StatusAccepted, http.MethodPost, "/v2/app/blobs/uploads/", nil).header.Get("Location")
		c.do(0, http.StatusAccepted, http.MethodPatch, upload, content[:1])
		var got answer
		err := c.runBesideSaver(b, time.Minute, func() (err error) {
			got, err = c.try(1, http.MethodPut, upload+"?digest="+digest.FromBytes(content).String(), content[1:],
				"Content-Range", fmt.Sprint("1-", len(content)-1))
			return err
		})
		if err != nil || got.status != http.StatusCreated {
			t.Errorf("got %d %s, %v", got.status, got.body, err)
		}
	})
}

func TestBucketRoomIsMadeEarly(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1, steady, withTinyDisk)
		wantDue := func(want bool) {
			t.Helper()
			if status := c.pollAsSaver(admin.BucketSaverReady); status.IsSaveDue != want {
				t.Errorf("due is %t with %+v", !want, status.BucketUsage)
			}
		}
		c.pushBlob(0, "app", 100<<10)
		wantDue(false)
		c.pushBlob(0, "app", 400<<10)
		wantDue(true)
		c.saveToBucket(b)
		wantDue(false)
		c.applyDocument(bucketDocument + "  zones: []\n")
		c.pushBlob(0, "app", halfDiskSize)
		wantDue(false)
	})
}

func TestBucketRoomRefusalNamesCause(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1, steady, withTinyDisk)
		evicted := c.pushBlob(0, "app", halfDiskSize)
		c.saveToBucket(b)
		c.pushBlob(0, "app", halfDiskSize)
		c.pushBlob(0, "app", halfDiskSize)
		wantRefusal := func(size int, cause string) {
			t.Helper()
			began := time.Now()
			got := fmt.Sprint(c.tryPush(0, "app", "v", newImage(size)))
			if took := time.Since(began); !strings.Contains(got, "507") || !strings.Contains(got, cause) || took > 2*time.Second {
				t.Errorf("after %s: %s; want %q", took, got, cause)
			}
		}
		wantRefusal(halfDiskSize, "nothing saves")
		c.pollAsSaver(admin.BucketSaverFailing)
		wantRefusal(halfDiskSize, "saves into its bucket fail")
		c.pollAsSaver(admin.BucketSaverReady)
		wantRefusal(2<<20, "--capacity")

		began := time.Now()
		c.do(0, http.StatusOK, http.MethodGet, "/v2/app/blobs/"+evicted.String(), nil)
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("a pull has waited for %s", took)
		}

		c.setBucketDown(b, true, evicted)
		c.pollAsSaver(admin.BucketSaverReady)
		wantRefusal(halfDiskSize, "bucket is unavailable")
	})
}

func TestBucketRoomWaitIsBounded(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
		c, b := newBucketCluster(t, 1, steady, withTinyDisk)
		service := c.nodes[0].bucket
		wait := func() error {
			return service.RoomWaiter()(t.Context(), "", 1, oci.ErrDiskFull, func() error { return oci.ErrDiskFull })
		}
		if err := c.runBesideSaver(b, time.Hour, wait); err != error(oci.ErrDiskFull) {
			t.Errorf("with nothing to save: %v", err)
		}
		c.pushBlob(0, "app", halfDiskSize)
		if err := service.ExplainFullDisk(oci.ErrDiskFull); err != nil {
			t.Errorf("the disk counts as full before a save: %v", err)
		}
		if service.ExplainFullDisk(oci.ErrDiskFull.Because("the registry's disk is read-only")) == nil {
			t.Error("a saver hides a read-only disk")
		}
		if err := c.runBesideSaver(b, time.Hour, wait); !strings.Contains(fmt.Sprint(err), "in time") {
			t.Errorf("with a save that hangs: %v", err)
		}
		if service.ExplainFullDisk(oci.ErrDiskFull) == nil {
			t.Error("a save that hangs hides a full disk")
		}
		if err := wait(); !strings.Contains(fmt.Sprint(err), "nothing saves") {
			t.Errorf("after the saver has ended: %v", err)
		}
	})
}
