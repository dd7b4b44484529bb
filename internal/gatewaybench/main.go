//go:build unix

// Command gatewaybench measures the gateway beside a bare httputil.ReverseProxy, and prints
// a table. Each proxy has its own process, with TLS and HTTP/2 on both sides. They take turns,
// and each figure is the median of the turns. The gateway writes its access log, and batches its frames.
package main

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/writ-dev/writ/caveats/pop"
)

const clients, callsEach, streams = 64, 40, 512

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// document is JSON of 4 KiB.
var document = `{"title":"A fault","body":"` + strings.Repeat("See https://example.com/acme/app/issues/1347 for the steps to take. ", 60) + `"}`

func upstream(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	if r.URL.RawQuery == "stream" {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, "data: first\n\n")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(document)))
	_, _ = io.WriteString(w, document)
}

func main() {
	turns := flag.Int("turns", 21, "turns of each proxy, for each figure")
	if flag.Parse(); flag.NArg() == 4 {
		runProxy(flag.Arg(0), flag.Arg(1), flag.Arg(2), flag.Arg(3))
		return
	}
	back := httptest.NewUnstartedServer(http.HandlerFunc(upstream))
	back.EnableHTTP2, back.Config.ErrorLog = true, log.New(io.Discard, "", 0)
	back.StartTLS()
	ca := must(os.CreateTemp("", "gatewaybench"))
	check(pem.Encode(ca, &pem.Block{Type: "CERTIFICATE", Bytes: back.Certificate().Raw}))
	key := must(pop.GenerateKey(pop.Ed25519))
	both := [2]*proxy{start("bare", back, ca.Name(), key), start("gateway", back, ca.Name(), key)}
	check(os.Remove(ca.Name()))

	// rows prints a row for each of the two figures that measure returns.
	rows := func(names, targets [2]string, measure func(*proxy) [2]float64) {
		var all [2][2][]float64
		for range *turns {
			for i, p := range both {
				for j, v := range measure(p) {
					all[j][i] = append(all[j][i], v)
				}
			}
		}
		for j, name := range names {
			var ratios []float64 // of turns next to each other, since the machine's speed drifts
			for turn, bare := range all[j][0] {
				ratios = append(ratios, all[j][1][turn]/bare)
			}
			bare, ours := quantile(all[j][0], 0.5), quantile(all[j][1], 0.5)
			fmt.Printf("| %s | %.1f | %.1f | %.2f (%.2f to %.2f) | %s |\n", name, bare, ours,
				quantile(ratios, 0.5), quantile(ratios, 0.25), quantile(ratios, 0.75), targets[j])
		}
	}
	fmt.Println("| | bare | gateway | ratio (quartiles) | target |\n|---|---|---|---|---|")
	const p99 = "… p99 at 64 clients, ms"
	rows([2]string{"GET of 4 KiB: processor, µs", p99}, [2]string{"1.25", "1.25"}, func(p *proxy) [2]float64 { return p.load("GET", "", nil) })
	rows([2]string{"POST of 4 KiB of JSON arguments: processor, µs", p99}, [2]string{"1.25", "1.25"}, func(p *proxy) [2]float64 { return p.load("POST", document, nil) })
	rows([2]string{"open stream: memory, KiB", "… first byte, µs"}, [2]string{"1.5", "not held back"}, (*proxy).stream)
	rows([2]string{"GET with a proof: processor less one signature check, µs", p99 + " (with the check)"}, [2]string{"1.25", ""}, func(p *proxy) [2]float64 {
		v := p.load("GET", "", key)
		if p == both[1] {
			v[0] -= signatureCheck()
		}
		return v
	})
}

func quantile(values []float64, q float64) float64 {
	slices.Sort(values)
	return values[int(q*float64(len(values)))]
}

// signatureCheck returns the processor time of one check, in microseconds.
func signatureCheck() float64 {
	key, message := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), make([]byte, 400)
	public, signature, began := key.Public().(ed25519.PublicKey), ed25519.Sign(key, message), processorTime()
	for range 1000 {
		ed25519.Verify(public, message, signature)
	}
	return float64((processorTime() - began).Microseconds()) / 1000
}

// proxy is a process that runs runProxy, with its clients. It ends with this process.
type proxy struct {
	report
	in      io.Writer
	out     *json.Decoder
	clients [clients]*http.Transport
}

func start(kind string, back *httptest.Server, ca string, key *pop.Key) *proxy {
	cmd := exec.Command(must(os.Executable()), kind, back.URL, ca, key.HolderKey().String())
	cmd.Stderr = os.Stderr
	p := &proxy{in: must(cmd.StdinPipe()), out: json.NewDecoder(must(cmd.StdoutPipe()))}
	check(cmd.Start())
	p.report = p.ask("")
	for i := range p.clients {
		p.clients[i] = back.Client().Transport.(*http.Transport).Clone()
	}
	p.load("GET", "", nil) // opens the connections
	return p
}

func (p *proxy) ask(line string) (r report) {
	must(fmt.Fprintln(p.in, line))
	check(p.out.Decode(&r))
	return r
}

func (p *proxy) request(method, query, body string) *http.Request {
	r := must(http.NewRequest(method, p.URL+query, strings.NewReader(body)))
	r.Header = http.Header{"Authorization": {"Bearer " + p.Bearer}, "Content-Type": {"application/json"}, "Accept": {"application/json"}}
	return r
}

func (p *proxy) send(client int, r *http.Request) io.ReadCloser {
	resp, err := p.clients[client].RoundTrip(r)
	if check(err); resp.StatusCode != http.StatusOK {
		log.Fatalf("%s: %s", resp.Status, must(io.ReadAll(resp.Body)))
	}
	return resp.Body
}

// load returns the proxy's processor time for a call in microseconds, and p99 in milliseconds.
func (p *proxy) load(method, body string, key *pop.Key) [2]float64 {
	calls, took := make([]*http.Request, clients*callsEach), make([]float64, clients*callsEach)
	for i := range calls {
		if calls[i] = p.request(method, "", body); key != nil {
			calls[i].Header.Set("Authorization", "DPoP "+p.Bound)
			calls[i].Header.Set("DPoP", must(key.Prove(context.Background(), pop.Call{Method: method, URI: p.URL, Token: p.Bound})))
		}
	}
	before := p.ask("").Processor
	var wg sync.WaitGroup
	for client := range clients {
		wg.Go(func() {
			for i := client; i < len(calls); i += clients {
				began := time.Now()
				answer := p.send(client, calls[i])
				must(io.Copy(io.Discard, answer))
				check(answer.Close())
				took[i] = time.Since(began).Seconds() * 1e3
			}
		})
	}
	wg.Wait()
	return [2]float64{float64((p.ask("").Processor - before).Microseconds()) / float64(len(calls)), quantile(took, 0.99)}
}

// stream returns the memory of an open stream in KiB, and the time to its first byte in microseconds.
func (p *proxy) stream() [2]float64 {
	before, took := p.ask("memory").Memory, make([]float64, streams)
	for i := range took {
		began := time.Now()
		answer := p.send(i%clients, p.request("GET", "?stream", ""))
		defer answer.Close()
		must(io.ReadFull(answer, make([]byte, 1)))
		took[i] = time.Since(began).Seconds() * 1e6
	}
	return [2]float64{(float64(p.ask("memory").Memory) - float64(before)) / streams / 1024, quantile(took, 0.5)}
}
