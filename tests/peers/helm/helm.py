"""Runs Helm 4 as a library: helm.py KUBECONFIG ACTION ARGUMENTS. ARGUMENTS and the output are JSON.

ACTION is `lint` or `render`, which need no cluster, or a method of the library's `Config`: install,
upgrade, rollback, uninstall, test, history and so on.
"""

import json
import sys

import helm_python as helm


def run(kubeconfig, action, arguments):
    if action == "lint":
        return helm.lint(**arguments)
    if action == "render":
        with helm.Chart.load(arguments.pop("chart")) as chart:
            return chart.render(**arguments)
    with helm.Config(kubeconfig_path=kubeconfig, namespace=arguments.pop("config_namespace", None)) as config:
        return getattr(config, action)(**arguments)


if __name__ == "__main__":
    try:
        print(json.dumps(run(sys.argv[1], sys.argv[2], json.loads(sys.argv[3]))))
    except helm.HelmError as error:
        sys.exit(str(error))
