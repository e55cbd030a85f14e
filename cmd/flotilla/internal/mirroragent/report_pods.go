package mirroragent

import (
	"cmp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
)

// minReadyTime is how long a container must have been ready, because one that crashes is briefly ready after each start.
const minReadyTime = 30 * time.Second

// splitPodImages returns, with repetitions, the images of the pods that have not finished, and those of the finished pods of
// Jobs. A short job may never be seen while it runs.
func splitPodImages(pods []kubeapi.Pod) (unfinished, ofFinishedJobs []admin.RunningImage) {
	for _, p := range pods {
		if p.Status.Phase != "Succeeded" && p.Status.Phase != "Failed" {
			unfinished = append(unfinished, listPodImages(p)...)
		} else if belongsToJob(p) {
			ofFinishedJobs = append(ofFinishedJobs, listPodImages(p)...)
		}
	}
	return unfinished, ofFinishedJobs
}

func belongsToJob(p kubeapi.Pod) bool {
	return slices.ContainsFunc(p.Metadata.OwnerReferences, func(owner struct{ Kind string }) bool { return owner.Kind == "Job" })
}

// isMeantToStayReady reports whether the readiness of container c says anything about a release. The template of a CronJob
// has no phase.
func isMeantToStayReady(p kubeapi.Pod, c kubeapi.Container) bool {
	if p.Status.Phase == "" || belongsToJob(p) || !p.Metadata.DeletionTimestamp.IsZero() {
		return false
	}
	return c.RestartPolicy == "Always" || slices.Contains(p.Spec.Containers, c)
}

// findReadyTime returns when a container will have been ready for minReadyTime. isReady is false if it is not ready now.
func findReadyTime(p kubeapi.Pod, s kubeapi.ContainerStatus) (at time.Time, isReady bool) {
	since := s.State.Running.StartedAt
	if !s.Ready || since.IsZero() {
		return time.Time{}, false
	}

	// If the kubelet dies, the containers keep their last status, and only the pod's condition changes.
	for _, condition := range p.Status.Conditions {
		switch {
		case condition.Type != "Ready":
		case condition.Status != "True":
			return time.Time{}, false
		case condition.LastTransitionTime.After(since):
			since = condition.LastTransitionTime
		}
	}
	return since.Add(minReadyTime), true
}

func judgeContainer(p kubeapi.Pod, s kubeapi.ContainerStatus) string {
	if at, isReady := findReadyTime(p, s); isReady && !time.Now().Before(at) {
		return admin.ContainerReady
	}
	return admin.ContainerUnready
}

// findNextReadyTime returns the first time at which a further container counts as ready, or zero.
func findNextReadyTime(pods []kubeapi.Pod) (next time.Time) {
	for _, p := range pods {
		for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
			at, _ := findReadyTime(p, s)
			if at.After(time.Now()) && (next.IsZero() || at.Before(next)) {
				next = at
			}
		}
	}
	return next
}

func listPodImages(p kubeapi.Pod) (images []admin.RunningImage) {
	statuses := map[string]kubeapi.ContainerStatus{}
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses, p.Status.EphemeralContainerStatuses) {
		statuses[s.Name] = s
	}
	for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers, p.Spec.EphemeralContainers) {
		image := withRunningDigest(admin.RunningImage{Name: c.Image}, statuses[c.Name].ImageID)
		if isMeantToStayReady(p, c) {
			image.State = judgeContainer(p, statuses[c.Name])
		}
		images = append(images, image)
	}
	for _, v := range p.Spec.Volumes {
		if v.Image.Reference != "" {
			images = append(images, admin.RunningImage{Name: v.Image.Reference})
		}
	}
	return images
}

// withRunningDigest adds the digest in imageID, if that names a manifest. The ID of an imported image is the digest of its
// config. A runtime that has one image under two names may give the other, whose manifest can differ.
func withRunningDigest(image admin.RunningImage, imageID string) admin.RunningImage {
	host, name, err := image.ParseName()
	idHost, id, idErr := admin.RunningImage{Name: strings.TrimPrefix(imageID, "docker-pullable://")}.ParseName()
	switch {
	case cmp.Or(err, idErr) != nil:
	case host == idHost && name.Repo == id.Repo:
		image.Digest = id.Digest
	default:
		image.AliasDigest = id.Digest
	}
	return image
}

// mergeImages returns each image of the groups once, with its worst state. It sorts each group, and keeps the order of the groups.
func mergeImages(groups ...[]admin.RunningImage) (merged []admin.RunningImage) {
	compare := func(a, b admin.RunningImage) int {
		byDigest := cmp.Or(cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.AliasDigest, b.AliasDigest))
		return cmp.Or(cmp.Compare(a.Name, b.Name), byDigest, cmp.Compare(a.Platform, b.Platform))
	}
	positions := map[admin.RunningImage]int{} // in merged, by the image without its state
	for _, group := range groups {
		for _, image := range slices.SortedFunc(slices.Values(group), compare) {
			image.Name = admin.Truncate(image.Name, maxImageNameSize)
			image.Platform = cmp.Or(image.Platform, runtime.GOOS+"/"+runtime.GOARCH)
			state := image.State
			image.State = ""
			if _, isMerged := positions[image]; !isMerged {
				positions[image] = len(merged)
				merged = append(merged, image)
			}
			if first := &merged[positions[image]]; first.State == "" || state == admin.ContainerUnready {
				first.State = state
			}
		}
	}
	return merged
}
