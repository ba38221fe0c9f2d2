"""The scenarios. Each operation of a `Release` checks the clients' history, so a scenario only lists the operations."""

import math
import os
import time
from pathlib import Path

import s3
from history import History, Violation
from kube import HERE, Failure, Json, require, wait
from release import Case, Release

FIRST_CHART = HERE / "first-chart"


def _last_chart() -> Path:
    return Path(os.environ["LAST_CHART"])


def scale(case: Case) -> None:
    release = Release(case)
    release.install(1)
    for members in (3, 5, 3, 1):
        release.scale(members)
    # The new pods find the volumes of the removed members.
    release.scale(3)
    release.roll_back(1)


def scale_briefly(case: Case) -> None:
    release = Release(case)
    release.install(1)
    release.scale(3)
    release.scale(1)


def heal_and_update(case: Case) -> None:
    release = Release(case)
    release.install(3)
    release.lose_volume(1)
    # The first member bootstrapped the cluster, and must not do that again.
    release.lose_volume(0)
    release.restart()
    # The DNS cache still has addresses from the first update.
    release.restart()
    release.stop_and_start()


def heal_and_update_briefly(case: Case) -> None:
    release = Release(case)
    release.install(3)
    release.lose_volume(0)
    release.restart()


def upgrade(case: Case) -> None:
    release = Release(case)
    release.install(3, _last_chart())
    release.upgrade("upgrade from the last chart")
    release.lose_volume(0)


def upgrade_and_scale(case: Case) -> None:
    """Upgrades and scales with one command, and then restores a snapshot that the last chart's CronJob has saved."""
    release = Release(case)
    release.install(1, _last_chart(), backups={"files": {"daily": "0 0 29 2 *"}})
    release.stop_clients()
    case.namespace.run("kubectl", "create", "job", "backup", "--from=cronjob/kv-backup-daily")
    wait(lambda: require(case.namespace.list("jobs", "apis/batch/v1")["backup"]["status"].get("succeeded"), "no snapshot"))
    saved = release.history.fork()
    release.start_clients()
    release.upgrade("upgrade from the last chart, and scale 1 to 3", members=3)
    release.uninstall()
    Release(case, "restored", saved).install(3, restore={"claim": "kv-backups", "path": "daily.db"})


def restore_s3(case: Case) -> None:
    store, values = _s3_store(case)
    source = Release(case)
    source.install(3, backups=store | {"logInterval": "1s"}, **values)
    source.archive()
    point, history = _point_in_time(source)
    source.uninstall()
    earlier = Release(case, "earlier", history)
    earlier.install(1, restore=store | {"toTime": point}, **values)
    earlier.uninstall()
    latest = Release(case, "latest", source.history.fork())
    latest.install(3, restore=store, **values)
    # The restore values are still set, but the member must join the others.
    latest.lose_volume(0)


def restore_volume(case: Case) -> None:
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    case.namespace.create("PersistentVolumeClaim", "archive", spec=spec)
    source = Release(case)
    source.install(3, backups={"claim": "archive", "logInterval": "1s"})
    source.archive()
    point, history = _point_in_time(source)
    source.uninstall()
    Release(case, "earlier", history).install(3, restore={"claim": "archive", "toTime": point})


def restore_briefly(case: Case) -> None:
    store, values = _s3_store(case)
    source = Release(case)
    source.install(1, backups=store | {"logInterval": "1s"}, **values)
    point, history = _point_in_time(source)
    Release(case, "earlier", history).install(3, restore=store | {"toTime": point}, **values)


def lose_everything(case: Case, members: int = 3) -> None:
    """After a loss of all volumes, the members serve neither an empty state nor that of an earlier restore."""
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    case.namespace.create("PersistentVolumeClaim", "archive", spec=spec)
    backups = {"claim": "archive", "logInterval": "1s"}

    def archive_and_lose(release: Release, reason: str) -> None:
        release.stop_clients()
        release.wait_for_archive()
        release.lose_all_volumes(reason)
        release.uninstall(has_clients=False)

    source = Release(case)
    source.install(members, backups=backups)
    archive_and_lose(source, "it has the backups of an earlier cluster")
    restored = Release(case, "restored", source.history.fork())
    restored.install(members, backups=backups, restore={"claim": "archive"})
    archive_and_lose(restored, "a cluster has been restored from it before")


def lose_everything_alone(case: Case) -> None:
    lose_everything(case, members=1)


def lose_everything_after_upgrade(case: Case) -> None:
    """Without backups, the upgrade has recorded that the release has a cluster."""
    release = Release(case)
    release.install(1)
    release.scale(1)
    release.stop_clients()
    release.lose_all_volumes("--initial-cluster-state is existing")


def peer_port(case: Case) -> None:
    """The chart of 0.5.0 admits every certificate of the CA. The upgrade ends that, while the clients keep writing."""
    release = Release(case)
    release.install(3, _last_chart())
    release.upgrade("upgrade from the last chart")
    release.check_peer_ports()
    alone = Release(case, "alone")
    alone.install(1)
    alone.check_peer_ports()


def split_is_detected(case: Case) -> None:
    """Proves that the checks can fail: the first chart starts a second cluster when it scales from one member to three."""
    release = Release(case)
    release.install(1, FIRST_CHART)
    try:
        release.scale(3, FIRST_CHART)
    except Violation as violation:
        if "two clusters" not in str(violation):
            raise
        case.report(f"detected as expected: {violation}")
    else:
        raise Failure("the second cluster was not detected")


def _s3_store(case: Case) -> tuple[Json, Json]:
    """Returns the location of an archive, and the values that give access to it.

    The server's CA is in the image's trust store, like that of Amazon S3. A secure case has it in a Secret instead.
    """
    ca = s3.start()
    case.namespace.create("Secret", "s3", stringData=s3.CREDENTIALS)
    values: Json = {"s3": {"secret": "s3", "endpoint": s3.ENDPOINT}}
    if case.is_secure:
        case.namespace.create("Secret", "s3-ca", stringData={"ca.crt": ca})
        values["s3"]["caSecret"] = "s3-ca"
    else:
        values["image"] = {"tag": s3.TRUSTING_TAG}
    return {"url": f"s3://{s3.BUCKET}/{case.namespace.name}"}, values


def _point_in_time(source: Release) -> tuple[str, History]:
    """Returns a time between two archived writes, and the history until then. Leaves the clients stopped."""
    source.stop_clients()
    source.wait_for_archive()
    history, point = source.history.fork(), math.ceil(time.time())
    wait(lambda: require(time.time() > point + 1, "the point in time is not past"))
    source.start_clients()
    wait(lambda: require(source.history.seen.revision > history.seen.revision + 10, "the clients do not write"))
    source.stop_clients()
    source.wait_for_archive()
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(point)), history
