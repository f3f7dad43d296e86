"""`make judge-plan`: makes changes for real, and counts where `corten plan` had predicted something else.

It prints a section for docs/record/plan.md, and fails if a problem was missed, or if a chosen case disagrees at all.
"""

import argparse
import concurrent.futures
import dataclasses
import os
import queue
import re
import shutil
import sys
import tempfile
from pathlib import Path

import post_mortems
import speed
import webhook
from cases import all_cases
from clusters import Lab, TestCluster, Upstream
from judge import PROBLEMS, Run
from random_cases import random_case

# The prefixes of the keys in etcd that kube-apiserver renews every ten seconds.
API_SERVER_LEASES = ("/registry/masterleases/", "/registry/leases/kube-system/apiserver-")


def listed(facts):
    return ", ".join(f"{fact} {name}".strip() for fact, name in sorted(facts))


def announce(verdict):
    disagreements = [f"{word}: {listed(it)}" for word, it in [("missed", verdict.missed()), ("false", verdict.false())] if it]
    print(verdict.case.name, "agrees" if verdict.agrees() else "DISAGREES", *disagreements, *verdict.complaints, file=sys.stderr)
    return verdict


def chosen_cases(cluster, options, directory):
    helms = [it for it in ["helm-3", "helm-4"] if shutil.which(it)]
    return [it for it in all_cases(cluster, helms, webhook.serve(cluster.own_address, directory)) if re.search(options.only, it.name)]


def judge_chosen(cluster, options, directory):
    def judge(case):
        run = Run(cluster, options.client, case, directory)
        try:
            return announce(run.judge())
        finally:
            run.tear_down()

    cases = chosen_cases(cluster, options, directory)
    with concurrent.futures.ThreadPoolExecutor(options.at_once) as pool:
        verdicts = list(pool.map(judge, [it for it in cases if not it.is_exclusive]))
    return verdicts + [judge(it) for it in cases if it.is_exclusive]


def judge_random(options, directory):
    def judge(seed):
        cluster = TestCluster(options.client)
        try:
            return announce(Run(cluster, options.client, random_case(seed, cluster), directory).judge())
        finally:
            cluster.stop()

    with concurrent.futures.ThreadPoolExecutor(options.at_once) as pool:
        return list(pool.map(judge, range(options.first, options.first + options.seeds)))


def judge_random_on_upstream(options, directory, scratch):
    """Runs the random cases on several of upstream's control planes, each of which takes one case after the other."""
    seeds = queue.SimpleQueue()
    for seed in range(options.first, options.first + options.seeds):
        seeds.put(seed)

    def judge(seed, cluster):
        case = dataclasses.replace(random_case(seed, cluster), is_exclusive=True)
        run = Run(cluster, options.client, case, directory)
        try:
            return announce(run.judge())
        finally:
            run.tear_down()

    def work(number):
        own = scratch / f"cluster-{number}"
        own.mkdir()
        cluster = Upstream(own, options.programs)
        try:
            return [judge(seed, cluster) for seed in iter(seeds.get, None)]
        finally:
            cluster.stop()

    for _ in range(options.at_once):
        seeds.put(None)
    with concurrent.futures.ThreadPoolExecutor(options.at_once) as pool:
        return [verdict for verdicts in pool.map(work, range(options.at_once)) for verdict in verdicts]


def print_revisions(cluster, options, directory):
    """Plans each chosen case while no other client writes. Returns whether etcd has stored anything for a plan."""
    cases = chosen_cases(cluster, options, directory)
    written = []
    for case in cases:
        run = Run(cluster, options.client, case, directory)
        run.set_up()
        with cluster.paused():
            revision = cluster.revision()
            run.run_plan("json")
            written += [(case.name, key) for key in cluster.keys_written_since(revision)]
        run.tear_down()
    others = [(name, key) for name, key in written if not key.startswith(API_SERVER_LEASES)]
    renewals = len(written) - len(others)
    print(f"During {len(cases)} plans on {cluster.version}, etcd stored {renewals} renewals of the API server's leases and {len(others)} other writes.")
    for name, key in others:
        print(f"- `{name}`: {key}")
    return bool(others)


def print_post_mortems(cluster, options, directory):
    for case in post_mortems.all_cases(cluster, "helm-4"):
        run = Run(cluster, options.client, case, directory)
        run.set_up()
        plan = run.run_plan("text")
        print(f"### {case.name}: exit code {plan.returncode}\n\n```text\n{plan.stdout}```\n", flush=True)
        run.tear_down()


def print_summary(verdicts):
    def number(facts_of, are_problems):
        return sum((fact in PROBLEMS) == are_problems for it in verdicts for fact, _ in facts_of(it))

    print(f"{sum(it.agrees() for it in verdicts)} of {len(verdicts)} cases agree in every fact.\n")
    print("| facts | really happened | missed | false alarms | announced as possible | of those, happened |\n|---|---|---|---|---|---|")
    columns = [lambda it: it.real, lambda it: it.missed(), lambda it: it.false(), lambda it: it.possible, lambda it: it.possible & it.real]
    for title, are_problems in [("problems", True), ("disruptions", False)]:
        print(f"| {title} | " + " | ".join(str(number(it, are_problems)) for it in columns) + " |")
    print()
    for verdict in verdicts:
        for word, facts in [("missed", verdict.missed()), ("false alarm", verdict.false())]:
            if facts:
                print(f"- `{verdict.case.name}`, {word}: {listed(facts)}")
    return number(lambda it: it.missed(), True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("on", choices=["lab", "upstream", "random", "random-upstream", "revision", "post-mortems", "speed"], help="what is judged")
    parser.add_argument("--client", required=True, help="the program that makes the plans")
    parser.add_argument("--corten", help="the program that runs the lab")
    parser.add_argument("--image", help="the archive of the demo image")
    parser.add_argument("--programs", type=Path, help="the directory with etcd and upstream's control plane")
    parser.add_argument("--only", default="", help="a regular expression for the names of the chosen cases")
    parser.add_argument("--first", type=int, default=1, help="the first random seed")
    parser.add_argument("--seeds", type=int, default=200, help="the number of random cases")
    parser.add_argument("--at-once", type=int, default=6, help="the cases that run at the same time")
    parser.add_argument("--out", type=Path, help="a directory in which the plans are kept")
    options = parser.parse_args()
    for variable in ["HTTPS_PROXY", "https_proxy"]:
        os.environ.pop(variable, None)
    with tempfile.TemporaryDirectory(prefix="corten-e2e-plan-") as name:
        directory = options.out or Path(name)
        directory.mkdir(parents=True, exist_ok=True)
        if options.on == "speed":
            return speed.print_table(options.client)
        if options.on == "random":
            return bool(print_summary(judge_random(options, directory)))
        if options.on == "random-upstream":
            return bool(print_summary(judge_random_on_upstream(options, directory, Path(name))))
        cluster = Lab(Path(name), options.corten, options.image) if options.on == "lab" else Upstream(Path(name), options.programs)
        try:
            if options.on == "post-mortems":
                return print_post_mortems(cluster, options, directory)
            if options.on == "revision":
                return print_revisions(cluster, options, directory)
            verdicts = judge_chosen(cluster, options, directory)
            requests = cluster.audited() if options.on == "upstream" else []
        finally:
            cluster.stop()
    print(f"The cluster was {cluster.version}.", end=" ")
    print_summary(verdicts)
    writes = [uri for verb, uri in requests if verb not in ["get", "list"]]
    stored = [uri for uri in writes if not uri.endswith("?dryRun=All")]
    if requests:
        print(f"The audit log has {len(requests)} requests of the plans. {len(writes)} are writes, and {len(stored)} of those are no dry runs.")
    return bool(stored) or not all(it.agrees() for it in verdicts)


if __name__ == "__main__":
    sys.exit(main())
