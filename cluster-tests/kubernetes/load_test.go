// A load as Kubernetes makes it: many custom resources, watchers, updates with optimistic concurrency.
// What happens to the storage meanwhile is somebody else's script.
package load

import (
	"context"
	"fmt"
	"math/rand"
	"os"
	"regexp"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset"
	"k8s.io/apiextensions-apiserver/test/integration/fixtures"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
)

func env(name string, or int) int {
	if n, err := strconv.Atoi(os.Getenv(name)); err == nil {
		return n
	}
	return or
}

type tally struct {
	sync.Mutex
	n     map[string]int
	first map[string]time.Duration
	last  map[string]time.Duration
	t0    time.Time
}

var digits = regexp.MustCompile(`[0-9]+`)

func (c *tally) add(what string, err error) {
	s := what + ": " + digits.ReplaceAllString(err.Error(), "N")
	if st, ok := err.(apierrors.APIStatus); ok {
		s = fmt.Sprintf("%s: HTTP %d %s: %s", what, st.Status().Code, st.Status().Reason, digits.ReplaceAllString(err.Error(), "N"))
	}
	c.Lock()
	defer c.Unlock()
	if c.n[s] == 0 {
		c.first[s] = time.Since(c.t0)
	}
	c.n[s]++
	c.last[s] = time.Since(c.t0)
}

func TestLoad(t *testing.T) {
	objects, watchers, updaters, seconds := env("OBJECTS", 1000), env("WATCHERS", 50), env("UPDATERS", 8), env("SECONDS_LONG", 60)
	down, config, _, err := fixtures.StartDefaultServer(t)
	if err != nil {
		t.Fatal(err)
	}
	defer down()
	config.QPS = -1
	ext, err := clientset.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	dyn, err := dynamic.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	crd, err := fixtures.CreateNewV1CustomResourceDefinition(fixtures.NewNoxuV1CustomResourceDefinition(apiextensionsv1.NamespaceScoped), ext, dyn)
	if err != nil {
		t.Fatal(err)
	}
	gvr := schema.GroupVersionResource{Group: crd.Spec.Group, Version: crd.Spec.Versions[0].Name, Resource: crd.Spec.Names.Plural}
	res := dyn.Resource(gvr).Namespace("load")
	errs := &tally{n: map[string]int{}, first: map[string]time.Duration{}, last: map[string]time.Duration{}, t0: time.Now()}
	ctx := context.Background()

	start := time.Now()
	var wg sync.WaitGroup
	for w := 0; w < 16; w++ {
		wg.Add(1)
		go func(w int) {
			defer wg.Done()
			for i := w; i < objects; i += 16 {
				o := fixtures.NewNoxuInstance("load", fmt.Sprintf("o%05d", i))
				o.SetAPIVersion(gvr.GroupVersion().String())
				unstructured.SetNestedField(o.Object, int64(0), "content", "n")
				if _, err := res.Create(ctx, o, metav1.CreateOptions{}); err != nil {
					errs.add("create", err)
				}
			}
		}(w)
	}
	wg.Wait()
	t.Logf("%d objects created in %v", objects, time.Since(start).Round(time.Millisecond))

	// the watchers: list, then watch from there; when a watch ends, watch from the last version; on 410 list again
	type seen struct {
		sync.Mutex
		n map[string]int64
	}
	views := make([]*seen, watchers)
	stop, cancel := context.WithCancel(ctx)
	var events, closed, relists, backwards atomic.Int64
	counter := func(o *unstructured.Unstructured) int64 {
		n, _, _ := unstructured.NestedInt64(o.Object, "content", "n")
		return n
	}
	var watching sync.WaitGroup
	for w := range views {
		views[w] = &seen{n: map[string]int64{}}
		watching.Add(1)
		go func(v *seen) {
			defer watching.Done()
			rv := ""
			for stop.Err() == nil {
				if rv == "" {
					l, err := res.List(stop, metav1.ListOptions{ResourceVersion: "0"})
					if err != nil {
						if stop.Err() == nil {
							errs.add("watcher's list", err)
							time.Sleep(200 * time.Millisecond)
						}
						continue
					}
					relists.Add(1)
					v.Lock()
					for i := range l.Items {
						if c := counter(&l.Items[i]); c < v.n[l.Items[i].GetName()] {
							backwards.Add(1)
						} else {
							v.n[l.Items[i].GetName()] = c
						}
					}
					v.Unlock()
					rv = l.GetResourceVersion()
				}
				wt, err := res.Watch(stop, metav1.ListOptions{ResourceVersion: rv, AllowWatchBookmarks: true})
				if err != nil {
					if stop.Err() == nil {
						errs.add("watch", err)
						time.Sleep(200 * time.Millisecond)
						if apierrors.IsGone(err) || apierrors.IsResourceExpired(err) {
							rv = ""
						}
					}
					continue
				}
				for e := range wt.ResultChan() {
					if e.Type == watch.Error {
						if stop.Err() != nil {
							break
						}
						errs.add("event", apierrors.FromObject(e.Object))
						rv = ""
						break
					}
					o := e.Object.(*unstructured.Unstructured)
					rv = o.GetResourceVersion()
					if e.Type == watch.Bookmark {
						continue
					}
					events.Add(1)
					v.Lock()
					if c := counter(o); c < v.n[o.GetName()] {
						backwards.Add(1)
					} else {
						v.n[o.GetName()] = c
					}
					v.Unlock()
				}
				wt.Stop()
				if stop.Err() == nil {
					closed.Add(1)
				}
			}
		}(views[w])
	}

	acked, maybe := make([]atomic.Int64, objects), make([]atomic.Int64, objects)
	var updates, conflicts atomic.Int64
	var lat sync.Mutex
	var lats []time.Duration
	fmt.Println("LOAD BEGINS", time.Now().Format("15:04:05"))
	errs.t0 = time.Now()
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	var work sync.WaitGroup
	for u := 0; u < updaters; u++ {
		work.Add(1)
		go func() {
			defer work.Done()
			for time.Now().Before(end) {
				i := rand.Intn(objects)
				if rand.Intn(4) == 0 {
					i = rand.Intn(5) // some are fought for
				}
				name := fmt.Sprintf("o%05d", i)
				t1 := time.Now()
				o, err := res.Get(ctx, name, metav1.GetOptions{})
				if err != nil {
					errs.add("get", err)
					time.Sleep(50 * time.Millisecond)
					continue
				}
				t2 := time.Now()
				unstructured.SetNestedField(o.Object, counter(o)+1, "content", "n")
				_, err = res.Update(ctx, o, metav1.UpdateOptions{})
				if time.Since(t1) > 2*time.Second {
					fmt.Printf("SLOW %s get %v update %v: %v\n", t1.Format("15:04:05.000"), t2.Sub(t1).Round(time.Millisecond), time.Since(t2).Round(time.Millisecond), err)
				}
				switch {
				case err == nil:
					acked[i].Add(1)
					updates.Add(1)
				case apierrors.IsConflict(err):
					conflicts.Add(1)
				default:
					maybe[i].Add(1)
					errs.add("update", err)
					time.Sleep(50 * time.Millisecond)
				}
				lat.Lock()
				lats = append(lats, time.Since(t1))
				lat.Unlock()
			}
		}()
	}
	work.Add(1)
	var lists, wrongLists atomic.Int64
	go func() {
		defer work.Done()
		for time.Now().Before(end) {
			t1 := time.Now()
			l, err := res.List(ctx, metav1.ListOptions{})
			if time.Since(t1) > 2*time.Second {
				fmt.Printf("SLOW %s list %v: %v\n", t1.Format("15:04:05.000"), time.Since(t1).Round(time.Millisecond), err)
			}
			if err != nil {
				errs.add("list", err)
			} else if len(l.Items) != objects {
				wrongLists.Add(1)
				errs.add("list", fmt.Errorf("%d objects of %d", len(l.Items), objects))
			}
			for next, n := "", 0; ; {
				l, err := res.List(ctx, metav1.ListOptions{Limit: int64(objects/3 + 1), Continue: next})
				if err != nil {
					errs.add("paged list", err)
					break
				}
				n += len(l.Items)
				if next = l.GetContinue(); next == "" {
					if n != objects {
						wrongLists.Add(1)
						errs.add("paged list", fmt.Errorf("%d objects of %d", n, objects))
					}
					break
				}
			}
			lists.Add(1)
			time.Sleep(time.Second)
		}
	}()
	work.Wait()
	fmt.Println("LOAD ENDS", time.Now().Format("15:04:05"))

	// what is stored
	var final *unstructured.UnstructuredList
	for try := 0; ; try++ {
		if final, err = res.List(ctx, metav1.ListOptions{}); err == nil {
			break
		}
		errs.add("last list", err)
		if try > 100 {
			t.Fatal(err)
		}
		time.Sleep(200 * time.Millisecond)
	}
	lost, extra := int64(0), int64(0)
	want := map[string]int64{}
	for i := range final.Items {
		o := &final.Items[i]
		want[o.GetName()] = counter(o)
		n, _ := strconv.Atoi(o.GetName()[1:])
		if d := acked[n].Load() - counter(o); d > 0 {
			lost += d
		}
		if d := counter(o) - acked[n].Load() - maybe[n].Load(); d > 0 {
			extra += d
		}
	}
	behind := watchers
	for t1 := time.Now(); behind > 0 && time.Since(t1) < 30*time.Second; time.Sleep(200 * time.Millisecond) {
		behind = 0
		for _, v := range views {
			v.Lock()
			for k, n := range want {
				if v.n[k] != n {
					behind++
					break
				}
			}
			v.Unlock()
		}
	}
	cancel()
	watching.Wait()
	sort.Slice(lats, func(i, j int) bool { return lats[i] < lats[j] })
	q := func(p float64) time.Duration { return lats[int(p*float64(len(lats)-1))].Round(time.Millisecond) }
	fmt.Printf("updates %d, conflicts %d, lists %d, events %d, watches closed %d, lists by watchers %d\n", updates.Load(), conflicts.Load(), lists.Load(), events.Load(), closed.Load(), relists.Load())
	fmt.Printf("get+update p50 %v p99 %v p99.9 %v max %v\n", q(.5), q(.99), q(.999), q(1))
	fmt.Printf("acknowledged updates lost %d, updates nobody made %d, versions that went backwards %d, watchers that missed something %d, objects %d\n", lost, extra, backwards.Load(), behind, len(final.Items))
	for s, n := range errs.n {
		fmt.Printf("%6d x %6.1fs-%6.1fs %.300s\n", n, errs.first[s].Seconds(), errs.last[s].Seconds(), s)
	}
	if lost+extra+backwards.Load()+int64(behind) > 0 || len(final.Items) != objects {
		t.Error("not consistent")
	}
	if wrongLists.Load() > 0 {
		t.Errorf("%d lists had the wrong number of objects", wrongLists.Load())
	}
	if updates.Load() == 0 {
		t.Error("no update was acknowledged")
	}
}
