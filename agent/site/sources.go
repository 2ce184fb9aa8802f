package site

import (
	"context"
	"sync"
)

// WhileReader calls read whenever the site assigns the external broker at url to this gateway, until ctx is
// canceled. The context passed to read is canceled when the assignment ends.
func (s *Site) WhileReader(ctx context.Context, url string, read func(context.Context) error) error {
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	var gossiped <-chan struct{} // see isLeftBehind
	if !s.IsStandalone() {
		gossiped, cancel = s.Gossip.Watch()
		defer cancel()
	}
	for ctx.Err() == nil {
		assigned := s.isAssignedReader(url)
		unchanged, stop := context.WithCancel(ctx)
		var watch sync.WaitGroup
		watch.Go(func() {
			defer stop()
			for s.isAssignedReader(url) == assigned {
				select {
				case <-unchanged.Done():
					return
				case <-changed:
				case <-gossiped:
				}
			}
		})
		var err error
		if assigned {
			s.log.Info("external broker: this gateway reads it now", "url", url)
			err = read(unchanged)
		} else {
			<-unchanged.Done()
		}
		stop()
		watch.Wait()
		if err != nil {
			return err
		}
	}
	return nil
}

// isAssignedReader reports whether the site assigns an external broker to this gateway.
func (s *Site) isAssignedReader(url string) bool {
	if s.IsStandalone() {
		return true
	}
	node, ok := s.Quorum.Image().Sources[url]
	self, _ := s.Replicas.Self()
	return ok && node == self && !s.isLeftBehind()
}

// Reader returns the name of the gateway that reads an external broker, or "" if none does.
func (s *Site) Reader(url string) string {
	image := s.Quorum.Image()
	if n, ok := image.Sources[url]; ok {
		return image.NameOf(n)
	}
	return ""
}
