package cores

// Step is a kind of work on a delta.
type Step int

const (
	Lookup  Step = iota // takes seconds for a blob of any size: identifies its encoder, and reads stored results
	Search              // reads the blob and its possible bases
	Encode              // computes the delta
	Rebuild             // turns the delta into the blob, and may wait for the link meanwhile
)

// Class groups blobs by the time that their deltas take: seconds, under a minute, or longer.
type Class int

const (
	Small Class = iota
	Medium
	Large
)

// The largest blobs of the classes Small and Medium, in bytes.
const (
	MaxSmallSize  = 4 << 20
	MaxMediumSize = 32 << 20
)

// Classify returns the class of a blob of the given size in bytes.
func Classify(size int64) Class {
	switch {
	case size <= MaxSmallSize:
		return Small
	case size <= MaxMediumSize:
		return Medium
	}
	return Large
}

// lane runs one task at a time.
type lane struct {
	step               Step
	minClass, maxClass Class
	isForUrgent        bool
	holder             *Turn // nil while the lane is free
}

func (l *lane) admits(t *Turn) bool {
	class := Classify(t.task.Size)
	switch {
	case l.holder != nil, l.step != t.task.Step:
		return false
	case class < l.minClass, class > l.maxClass:
		return false
	}
	return t.isUrgent || !l.isForUrgent
}

// listLanes returns the lanes of a node. A task takes the first that admits it.
func listLanes(isMemoryScarce bool) []*lane {
	lanes := []*lane{
		{step: Lookup, maxClass: Large},
		{step: Rebuild, maxClass: Small},
	}
	if !isMemoryScarce {
		lanes = append(lanes, &lane{step: Rebuild, minClass: Medium, maxClass: Medium})
	}
	lanes = append(lanes,
		&lane{step: Rebuild, maxClass: Large},
		&lane{step: Rebuild, maxClass: Large},
		&lane{step: Rebuild, maxClass: Large, isForUrgent: true},
	)
	for _, step := range []Step{Search, Encode} {
		lanes = append(lanes, &lane{step: step, maxClass: Small})
		if isMemoryScarce {
			lanes = append(lanes, &lane{step: step, minClass: Medium, maxClass: Large})
		} else {
			lanes = append(lanes, &lane{step: step, minClass: Medium, maxClass: Medium}, &lane{step: step, minClass: Large, maxClass: Large})
		}
		lanes = append(lanes, &lane{step: step, minClass: Medium, maxClass: Large, isForUrgent: true})
	}
	return lanes
}
