package sim

import "time"

// send delivers a message by calling do in whichever process the receiver is running when it arrives.
// Messages may be lost, duplicated or late. Those that are not late stay in order, as they would on a single
// connection.
func (s *Simulation) send(from, to *gateway, do func()) {
	messages := 1
	if s.chance(s.Duplicate) {
		messages++
		s.count("duplicated messages")
	}
	for range messages {
		if s.cut[from.n][to.n] || (s.chance(s.Loss) && from != to) {
			s.count("dropped messages")
			continue
		}
		at := max(s.now+s.randomTime(s.Delay), s.lastArrival[from.n][to.n])
		if s.chance(s.Late) { // as if on another connection
			at = s.now + s.randomBetween(0, s.MaxLate)
			s.count("late messages")
		} else {
			s.lastArrival[from.n][to.n] = at
		}
		s.after(at-s.now, func() { to.run(to.process, do) })
	}
}

// reply sends a message to a specific process of the receiver. The message is dropped if the receiver has
// restarted.
func (s *Simulation) reply(from, to *gateway, process int, do func()) {
	s.send(from, to, func() {
		if to.process == process {
			do()
		}
	})
}

// run calls do if the given process is still running. If it is paused, do is called when it resumes.
func (g *gateway) run(process int, do func()) {
	switch {
	case !g.up || g.process != process:
	case g.paused:
		g.inbox = append(g.inbox, do)
	default:
		do()
	}
}

// later calls do after d if the current process is still running then.
func (g *gateway) later(d time.Duration, do func()) {
	process := g.process
	g.s.after(d, func() { g.run(process, do) })
}

// reachesQuorum reports whether a gateway is connected to more than half of the voters, counting itself.
func (s *Simulation) reachesQuorum(g *gateway) bool {
	if !g.up || g.paused || g.noQuorum {
		return false
	}
	n := 0
	for _, o := range s.voters() {
		if o.up && !o.paused && !s.cut[g.n][o.n] && !s.cut[o.n][g.n] {
			n++
		}
	}
	return n > len(s.voters())/2
}
