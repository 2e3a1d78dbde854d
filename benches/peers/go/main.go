// A process with members of memberlist or serf with their LAN defaults, controlled by benches/peers/cluster.mjs: it reads calls as JSON
// objects, one per line, and answers each with one. The argument names the library. Times are in ms of the monotonic clock that all
// processes of a machine share.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"
)

// order is a call of cluster.mjs. It always has id and call, and the other fields if the call needs them.
type order struct {
	ID        uint64   `json:"id"`
	Call      string   `json:"call"`
	First     int      `json:"first"`
	Count     int      `json:"count"`
	Seeds     []string `json:"seeds"`
	Member    int      `json:"member"`
	Key       string   `json:"key"`
	Name      string   `json:"name"`
	Prefix    string   `json:"prefix"`
	Rate      float64  `json:"rate"`
	Seconds   float64  `json:"seconds"`
	TimeoutMs float64  `json:"timeoutMs"`
}

type member interface {
	address() string
	join(seeds []string) error
	// alive returns how many living members this one knows, itself included.
	alive() int
	update(key string) error
}

type host struct {
	create  func(name string, w *watcher) (member, error)
	notes   notes
	members []member
}

type result map[string]any

// start creates the members first and lets all join at once.
func (h *host) start(o order) (any, error) {
	var addresses []string
	created := make([]member, o.Count)
	for i := range created {
		m, err := h.create(fmt.Sprintf("m%d", o.First+i), h.notes.watcher())
		if err != nil {
			return nil, err
		}
		created[i] = m
		addresses = append(addresses, m.address())
	}
	h.members = append(h.members, created...)
	errs := make([]error, o.Count)
	var all sync.WaitGroup
	for i, m := range created {
		if len(o.Seeds) > 0 {
			all.Go(func() { errs[i] = m.join(o.Seeds) })
		}
	}
	all.Wait()
	for _, err := range errs {
		if err != nil {
			return nil, err
		}
	}
	return result{"addresses": addresses}, nil
}

// full waits until each member of this process knows o.Count living members. It returns when that was, or null at the timeout.
func (h *host) full(o order) any {
	for end := now() + o.TimeoutMs; ; time.Sleep(5 * time.Millisecond) {
		least := o.Count
		for _, m := range h.members {
			least = min(least, m.alive())
		}
		if at := now(); least >= o.Count {
			return result{"at": at}
		} else if at > end {
			return result{"at": nil, "least": least}
		}
	}
}

func (h *host) load(o order) (any, error) {
	from, total, written := now(), int(o.Rate*o.Seconds+.5), 0
	// If writing takes twice as long as planned, the rate is missed anyway.
	for ; written < total && now() < from+o.Seconds*2e3; written++ {
		if early := from + float64(written)*1e3/o.Rate - now(); early > 0 {
			time.Sleep(time.Duration(early * 1e6))
		}
		if err := h.members[written%len(h.members)].update(fmt.Sprintf("%s%06d", o.Prefix, written)); err != nil {
			return nil, err
		}
	}
	return result{"written": written}, nil
}

func (h *host) obey(o order) (any, error) {
	switch o.Call {
	case "hello", "prepare":
		return result{}, nil
	case "start":
		return h.start(o)
	case "full":
		return h.full(o), nil
	case "update":
		at := now()
		return result{"at": at}, h.members[o.Member].update(o.Key)
	case "arrivals":
		return result{"times": h.notes.arrivals(o.Key, o.TimeoutMs)}, nil
	case "load":
		return h.load(o)
	case "held":
		return h.notes.heldBy(o.Count, o.TimeoutMs), nil
	case "deaths":
		return result{"times": h.notes.deathsOf(o.Name, o.TimeoutMs)}, nil
	case "deathReports":
		return result{"count": h.notes.countDeathReports()}, nil
	}
	return nil, fmt.Errorf("there is no call %s", o.Call)
}

func main() {
	h := host{create: newMemberlist}
	switch {
	case len(os.Args) == 2 && os.Args[1] == "serf":
		h.create = newSerf
	case len(os.Args) != 2 || os.Args[1] != "memberlist":
		fmt.Fprintln(os.Stderr, "the argument is memberlist or serf")
		os.Exit(2)
	}
	answers := json.NewEncoder(os.Stdout)
	// Standard input is closed when cluster.mjs has ended.
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var o order
		err := json.Unmarshal(lines.Bytes(), &o)
		var answer any
		if err == nil {
			answer, err = h.obey(o)
		}
		if err != nil {
			err = answers.Encode(result{"id": o.ID, "error": err.Error()})
		} else {
			err = answers.Encode(result{"id": o.ID, "result": answer})
		}
		if err != nil {
			return
		}
	}
}
