"""The small scenes end in HEALTHY: by themselves or, where the world calls for the operator, by the advice."""

import pytest

from tests.sim.scenes import Scene, all_scenes, run_scene

BLOCKS = 40
SAMPLE = {
    "emptied,emptied,emptied/none/kept": "only markers are left",
    "blank,blank,old/none/kept": "no member could carry out a recovery",
    "moved,running,running/join/old": "one of two disks is lost during the third member's join",
    "running,early,early/none/kept": "a majority has copies from its join",
    "blank,early,early/none/old": "only copies from the founding are left",
    "running,kept,running/recover/emptied": "a recovery loses its record",
}


def failures(scenes):
    results = {scene: run_scene(scene).failure for scene in scenes}
    return [f"make sim SCENE={scene}: {failure}" for scene, failure in results.items() if failure]


@pytest.mark.ci
@pytest.mark.parametrize("name", SAMPLE, ids=SAMPLE.values())
def test_a_scene(name):
    assert Scene.named(name) in all_scenes()
    assert failures([Scene.named(name)]) == []


@pytest.mark.release
@pytest.mark.parametrize("block", range(BLOCKS))
def test_all_scenes(block):
    assert failures(list(all_scenes())[block::BLOCKS]) == []
