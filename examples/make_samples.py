"""Makes the sample data of docs/start/training.md in a directory: images in four classes, and weights to start from."""

import argparse
from pathlib import Path

import numpy
from PIL import Image
from safetensors.numpy import save_file

COLOURS = {"blue": (0, 0, 160), "green": (0, 160, 0), "red": (160, 0, 0), "yellow": (160, 160, 0)}
IMAGES_PER_CLASS = 64

# The parameters of the model in train.py.
SHAPES = {"0.weight": (16, 3, 3, 3), "0.bias": (16,), "4.weight": (len(COLOURS), 16), "4.bias": (len(COLOURS),)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="gets the folders images and models")
    directory = parser.parse_args().directory
    random = numpy.random.default_rng(seed=0)

    for name, colour in COLOURS.items():
        folder = directory / "images" / name
        folder.mkdir(parents=True, exist_ok=True)
        for number in range(IMAGES_PER_CLASS):
            pixels = random.integers(96, size=(64, 64, 3)) + colour
            Image.fromarray(pixels.astype("uint8")).save(folder / f"{number:03}.jpg")

    weights = {name: random.normal(scale=0.1, size=shape).astype("float32") for name, shape in SHAPES.items()}
    (directory / "models").mkdir(exist_ok=True)
    save_file(weights, directory / "models" / "base.safetensors")
    print(f"wrote {len(COLOURS) * IMAGES_PER_CLASS} images and base.safetensors to {directory}")


if __name__ == "__main__":
    main()
