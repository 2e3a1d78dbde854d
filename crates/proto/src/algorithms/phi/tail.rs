//! Converts between phi and standard deviations above the mean, for the normal and logistic distributions.
//! All probabilities are computed in log space.
//!
//! `erf` and the scaled complement `erfcx(x) = exp(x^2) erfc(x)` use the rational minimax approximations of
//! W. J. Cody, "Rational Chebyshev approximations for the error function", Math. Comp. 23 (1969), pp.
//! 631-637, with the coefficients of his routine CALERF (SPECFUN, Argonne, 1990). Their relative error is
//! below 1e-15.

use core::f64::consts::{FRAC_1_SQRT_2, LN_2, LN_10, LOG10_E};

const FRAC_1_SQRT_PI: f64 = 0.564_189_583_547_756_3;
const SQRT_FRAC_PI_2: f64 = 1.253_314_137_315_500_3;
const TWO_LN_10: f64 = 2.0 * LN_10;
/// Where the approximation switches: `erf` is approximated up to this |x|, and `erfcx` beyond it.
const ERF_RANGE_END: f64 = 0.46875;

// Cody's coefficients, the highest power first: A/B for erf up to 0.46875, C/D for erfcx up to 4, P/Q for
// erfcx beyond 4.
const A: [f64; 5] = [
    1.857_777_061_846_031_5e-1,
    3.161_123_743_870_565_6,
    1.138_641_541_510_501_6e2,
    3.774_852_376_853_02e2,
    3.209_377_589_138_469_5e3,
];
const B: [f64; 5] = [
    1.0,
    2.360_129_095_234_412_1e1,
    2.440_246_379_344_441_7e2,
    1.282_616_526_077_372_3e3,
    2.844_236_833_439_171e3,
];
const C: [f64; 9] = [
    2.153_115_354_744_038_5e-8,
    5.641_884_969_886_701e-1,
    8.883_149_794_388_376,
    6.611_919_063_714_163e1,
    2.986_351_381_974_001e2,
    8.819_522_212_417_69e2,
    1.712_047_612_634_070_6e3,
    2.051_078_377_826_071_5e3,
    1.230_339_354_797_997_2e3,
];
const D: [f64; 9] = [
    1.0,
    1.574_492_611_070_983_5e1,
    1.176_939_508_913_125e2,
    5.371_811_018_620_099e2,
    1.621_389_574_566_690_2e3,
    3.290_799_235_733_46e3,
    4.362_619_090_143_247e3,
    3.439_367_674_143_721_6e3,
    1.230_339_354_803_749_4e3,
];
const P: [f64; 6] = [
    1.631_538_713_730_209_8e-2,
    3.053_266_349_612_323_4e-1,
    3.603_448_999_498_044_4e-1,
    1.257_817_261_112_292_5e-1,
    1.608_378_514_874_228e-2,
    6.587_491_615_298_378e-4,
];
const Q: [f64; 6] = [
    1.0,
    2.568_520_192_289_822,
    1.872_952_849_923_467_3,
    5.279_051_029_514_284e-1,
    6.051_834_131_244_132e-2,
    2.335_204_976_268_691_8e-3,
];

/// The value of a polynomial at `x` by Horner's rule; the coefficient of the highest power comes first.
fn polynomial(coefficients: &[f64], x: f64) -> f64 {
    coefficients.iter().fold(0.0, |sum, c| sum * x + c)
}

/// The error function erf(x), for |x| <= 0.46875.
fn erf_small(x: f64) -> f64 {
    let square = x * x;
    x * polynomial(&A, square) / polynomial(&B, square)
}

/// The scaled complementary error function exp(x^2) erfc(x), for x > 0.46875.
fn erfcx(x: f64) -> f64 {
    if x <= 4.0 {
        return polynomial(&C, x) / polynomial(&D, x);
    }
    let inverse = 1.0 / (x * x);
    (FRAC_1_SQRT_PI - inverse * polynomial(&P, inverse) / polynomial(&Q, inverse)) / x
}

/// Phi under the normal distribution, for a silence that is `y` standard deviations above the mean:
/// `-log10(erfc(y / sqrt 2) / 2)` (Hayashibara et al. 2004, eq. 2-4), computed in log space.
///
/// The relative error is below 1e-12 for -5 <= y <= 1000. The result saturates at `f64::MAX` where `y^2`
/// overflows (y > 1e154), and is 0 for NaN.
#[must_use]
pub fn normal_tail(y: f64) -> f64 {
    if y.is_nan() {
        return 0.0;
    }
    let x = y * FRAC_1_SQRT_2;
    if x.abs() <= ERF_RANGE_END {
        return (LN_2 - (-erf_small(x)).ln_1p()) * LOG10_E;
    }
    if x < 0.0 {
        let missing = 0.5 * erfcx(-x) * (-0.5 * y * y).exp();
        return -((-missing).ln_1p()) * LOG10_E + 0.0;
    }
    let square = y * (y / TWO_LN_10);
    if square < f64::MAX { square - (0.5 * erfcx(x)).log10() } else { f64::MAX }
}

/// Phi under the logistic approximation of Akka and Pekko, for a silence that is `y` standard deviations
/// above the mean: `log10(1 + exp(y (1.5976 + 0.070566 y^2)))`.
///
/// This equals Pekko's `PhiAccrualFailureDetector.phi` on both sides of the mean, but does not overflow at y
/// = 21.6. The result grows with y^3, so it diverges from [`normal_tail`] above phi = 4.
#[must_use]
pub fn logistic_tail(y: f64) -> f64 {
    if y.is_nan() {
        return 0.0;
    }
    let exponent = y * (LOGISTIC_LINEAR + LOGISTIC_CUBIC * y * y);
    let phi = (exponent.max(0.0) + (-exponent.abs()).exp().ln_1p()) * LOG10_E;
    phi.min(f64::MAX)
}

const LOGISTIC_LINEAR: f64 = 1.5976;
const LOGISTIC_CUBIC: f64 = 0.070566;

/// The inverse of [`normal_tail`]: the number of standard deviations above the mean at which it reaches
/// `phi`. Relative error about 1e-15. A phi of 0 or below, or NaN, gives minus infinity, because every
/// silence has reached it.
#[must_use]
pub fn normal_z(phi: f64) -> f64 {
    if phi.is_nan() || phi <= 0.0 {
        return f64::NEG_INFINITY;
    }
    let half = LN_2 * LOG10_E;
    if phi < half {
        // The tail below the mean mirrors the one above it.
        let head = -(-phi * LN_10).exp_m1();
        return -normal_z_above_mean(-head.log10());
    }
    normal_z_above_mean(phi)
}

/// Computes [`normal_z`] for results above the mean, by Newton's method. [`normal_tail`] is convex and
/// increasing, and the initial guess is too high, so each step decreases `y` without overshooting. Iteration
/// stops when `y` no longer decreases.
fn normal_z_above_mean(phi: f64) -> f64 {
    let mut y =
        if phi < 1e300 { (phi * TWO_LN_10).sqrt() } else { phi.min(f64::MAX).sqrt() * TWO_LN_10.sqrt() };
    for _ in 0..64 {
        let x = y * FRAC_1_SQRT_2;
        let scaled = if x <= ERF_RANGE_END { (x * x).exp() * (1.0 - erf_small(x)) } else { erfcx(x) };
        let slope = LOG10_E / (SQRT_FRAC_PI_2 * scaled);
        let next = (y - (normal_tail(y) - phi) / slope).max(0.0);
        if next.is_nan() || next >= y {
            break;
        }
        let done = y - next <= 1e-16 * y;
        y = next;
        if done {
            break;
        }
    }
    y
}

/// The inverse of [`logistic_tail`]: the number of standard deviations at which it reaches `phi`. Like
/// [`normal_z`], returns minus infinity for a phi of 0 or below.
#[must_use]
pub fn logistic_z(phi: f64) -> f64 {
    if phi.is_nan() || phi <= 0.0 {
        return f64::NEG_INFINITY;
    }
    let scaled = phi.min(f64::MAX / LN_10) * LN_10;
    // Compute ln(exp(scaled) - 1) in a way that neither overflows for large values nor loses precision for
    // small ones.
    let exponent = if scaled > LN_2 { scaled + (-(-scaled).exp()).ln_1p() } else { scaled.exp_m1().ln() };
    // y solves y^3 + p y = q with p > 0, whose only real root has a closed form with hyperbolic functions.
    let p = LOGISTIC_LINEAR / LOGISTIC_CUBIC;
    let q = exponent / LOGISTIC_CUBIC;
    let mut y = 2.0 * (p / 3.0).sqrt() * ((1.5 * (q / p) * (3.0 / p).sqrt()).asinh() / 3.0).sinh();
    for _ in 0..2 {
        let error = y * (LOGISTIC_LINEAR + LOGISTIC_CUBIC * y * y) - exponent;
        let step = error / (LOGISTIC_LINEAR + 3.0 * LOGISTIC_CUBIC * y * y);
        if step.is_finite() {
            y -= step;
        }
    }
    y
}
