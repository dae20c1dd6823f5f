// A server and a client with net/http: http-stacks server|client ARGUMENTS. See ../README.md.
package main

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// paced reads at full speed, or at 2 MB a second.
type paced struct {
	source io.Reader
	pace   string
}

func (p paced) Read(buffer []byte) (int, error) {
	count, err := p.source.Read(buffer)
	if p.pace == "slow" {
		time.Sleep(time.Duration(count) * time.Second / 2_000_000)
	}
	return count, err
}

func store(path string, source io.Reader) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = io.Copy(file, source)
	return err
}

func protocols(version string) *http.Protocols {
	var protocols http.Protocols
	protocols.SetHTTP1(version == "1.1")
	protocols.SetUnencryptedHTTP2(version == "2")
	return &protocols
}

func serve(directory, version, port string) {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{pace}/{name}", func(w http.ResponseWriter, r *http.Request) {
		file, err := os.Open(filepath.Join(directory, r.PathValue("name")))
		if err != nil {
			http.NotFound(w, r)
			return
		}
		defer file.Close()
		if _, err := io.Copy(w, paced{file, r.PathValue("pace")}); err != nil {
			log.Print(err)
		}
	})
	mux.HandleFunc("PUT /{pace}/{name}", func(w http.ResponseWriter, r *http.Request) {
		path := filepath.Join(directory, r.PathValue("name"))
		if err := store(path, paced{r.Body, r.PathValue("pace")}); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	server := http.Server{Addr: "127.0.0.1:" + port, Handler: mux, Protocols: protocols(version)}
	log.Fatal(server.ListenAndServe())
}

func transfer(client *http.Client, method, url, path, pace string) (int, error) {
	var body io.Reader
	if method == http.MethodPut {
		file, err := os.Open(path)
		if err != nil {
			return 0, err
		}
		body = paced{file, pace}
	}
	request, err := http.NewRequest(method, url, body)
	if err != nil {
		return 0, err
	}
	response, err := client.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	if method == http.MethodGet {
		// Each read sends a WINDOW_UPDATE, and Jetty allows 128 a second for finished streams.
		err = store(path, paced{bufio.NewReaderSize(response.Body, 256<<10), pace})
	}
	return response.StatusCode, err
}

func run(version, url, planPath string) {
	plan, err := os.ReadFile(planPath)
	if err != nil {
		log.Fatal(err)
	}
	transport := &http.Transport{Protocols: protocols(version)}
	client := &http.Client{Transport: transport, Timeout: time.Minute}
	var transfers sync.WaitGroup
	for line := range strings.Lines(string(plan)) {
		words := strings.Fields(line)
		transfers.Add(1)
		go func() {
			defer transfers.Done()
			if status, err := transfer(client, words[0], url+words[1], words[2], words[3]); err != nil {
				fmt.Println(words[2], err)
			} else {
				fmt.Println(words[2], status)
			}
		}()
	}
	transfers.Wait()
}

func main() {
	if os.Args[1] == "client" {
		run(os.Args[2], os.Args[3], os.Args[4])
		return
	}
	go serve(os.Args[2], "1.1", os.Args[3])
	serve(os.Args[2], "2", os.Args[4])
}
